"""Sets up users through etcd's API, on a gateway or on real etcd."""

from zraft.etcd.rpc.messages import pb

PASSWORD = "correct-horse"


def prefix_of(name):
    return {"key": f"/{name}/".encode(), "range_end": f"/{name}0".encode()}


def grant(client, role, mode, **bounds):
    client.call(pb.AuthRoleGrantPermissionRequest(name=role, perm={"permType": mode, **bounds}))


def revoke(client, role, **bounds):
    client.call(pb.AuthRoleRevokePermissionRequest(role=role, **bounds))


def add_tenant(client, name, password=PASSWORD, **fields):
    """Add a user, with a role of its own for the keys below /NAME/."""
    client.call(pb.AuthUserAddRequest(name=name, password=password, **fields))
    client.call(pb.AuthRoleAddRequest(name=name))
    grant(client, name, "READWRITE", **prefix_of(name))
    client.call(pb.AuthUserGrantRoleRequest(user=name, role=name))


def enable(client):
    client.call(pb.AuthUserAddRequest(name="root", password=PASSWORD))
    client.call(pb.AuthUserGrantRoleRequest(user="root", role="root"))
    client.call(pb.AuthEnableRequest())


def log_in(client, name, password=PASSWORD):
    """Return a token, which the client sends from now on."""
    client.metadata = {}
    token = client.call(pb.AuthenticateRequest(name=name, password=password)).token
    client.metadata = {"token": token}
    return token
