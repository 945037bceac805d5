"""The API's methods: their names in gRPC and JSON, their handlers, and who may call them."""

from collections.abc import Awaitable, Callable
from enum import IntEnum
from typing import NamedTuple

from zraft.etcd.rpc.call import Call, Stream
from zraft.etcd.rpc.errors import Code, RpcError
from zraft.etcd.rpc.limits import Limits
from zraft.etcd.rpc.messages import Message, pb
from zraft.etcd.services.cluster import ClientUrls, ClusterService
from zraft.etcd.services.elections import ElectionService
from zraft.etcd.services.grpc_health import HealthService
from zraft.etcd.services.kv import KvService
from zraft.etcd.services.leases import LeaseService
from zraft.etcd.services.lock_queue import LockQueue
from zraft.etcd.services.locks import LockService
from zraft.etcd.services.maintenance import MaintenanceService
from zraft.etcd.services.one_key import KeyPlan, plan_get, plan_guarded_put, plan_put
from zraft.etcd.services.snapshots import SnapshotPaths, SnapshotService
from zraft.etcd.services.users import AuthService
from zraft.etcd.services.watch import WatchService
from zraft.etcd.store.backend import Backend

AUTH_SERVICE = "etcdserverpb.Auth/"


class Access(IntEnum):
    """What a method needs, from the least to the most."""

    PUBLIC = 0
    READ = 1
    WRITE = 2
    ADMIN = 3


class Method(NamedTuple):
    """One method. It has either a `unary` or a `streaming` handler."""

    name: str
    """As in gRPC's path: `package.Service/Method`."""
    routes: str
    """Its JSON paths below /v3/, separated by spaces."""
    request_type: Message
    access: Access
    unary: Callable[[Call, Message], Awaitable[Message]] | None = None
    streaming: Callable[[Call, Stream], Awaitable[None]] | None = None
    uses_store: bool = True
    waits: bool = False
    """Whether a call may wait indefinitely for something other than its client."""
    plan: Callable[[Message], KeyPlan | None] | None = None
    """Returns what `unary` would do for a request, if the fast path can do that too."""


def make_methods(
    backend: Backend, limits: Limits, client_urls: ClientUrls = lambda _dialed: {}
) -> list[Method]:
    """Return every method that the gateway implements, except Snapshot and Authenticate."""
    return [
        *_store_methods(backend, limits),
        *_node_methods(backend, client_urls),
        *_concurrency_methods(backend, limits),
        *_auth_methods(backend),
        *_health_methods(backend),
    ]


def snapshot_method(backend: Backend, paths: SnapshotPaths) -> Method:
    """Return the method that needs the node's disk, besides its sockets."""
    return Method(
        "etcdserverpb.Maintenance/Snapshot",
        "maintenance/snapshot",
        pb.SnapshotRequest,
        Access.ADMIN,
        streaming=SnapshotService(backend, paths).snapshot,
    )


def _store_methods(backend: Backend, limits: Limits) -> list[Method]:
    kv, leases = KvService(backend), LeaseService(backend)
    watches = WatchService(backend, limits.watches)
    read, write = Access.READ, Access.WRITE
    return [
        Method("etcdserverpb.KV/Range", "kv/range", pb.RangeRequest, read, kv.range, plan=plan_get),
        Method("etcdserverpb.KV/Put", "kv/put", pb.PutRequest, write, kv.put, plan=plan_put),
        Method(
            "etcdserverpb.KV/DeleteRange",
            "kv/deleterange",
            pb.DeleteRangeRequest,
            write,
            kv.delete_range,
        ),
        Method(
            "etcdserverpb.KV/Txn", "kv/txn", pb.TxnRequest, write, kv.txn, plan=plan_guarded_put
        ),
        Method("etcdserverpb.KV/Compact", "kv/compaction", pb.CompactionRequest, write, kv.compact),
        Method(
            "etcdserverpb.Watch/Watch",
            "watch",
            pb.WatchRequest,
            read,
            streaming=watches.watch,
            waits=True,
        ),
        Method(
            "etcdserverpb.Lease/LeaseGrant",
            "lease/grant",
            pb.LeaseGrantRequest,
            write,
            leases.grant,
        ),
        Method(
            "etcdserverpb.Lease/LeaseRevoke",
            "lease/revoke kv/lease/revoke",
            pb.LeaseRevokeRequest,
            write,
            leases.revoke,
        ),
        Method(
            "etcdserverpb.Lease/LeaseKeepAlive",
            "lease/keepalive",
            pb.LeaseKeepAliveRequest,
            write,
            streaming=leases.keep_alive,
        ),
        Method(
            "etcdserverpb.Lease/LeaseTimeToLive",
            "lease/timetolive kv/lease/timetolive",
            pb.LeaseTimeToLiveRequest,
            read,
            leases.time_to_live,
        ),
        Method(
            "etcdserverpb.Lease/LeaseLeases",
            "lease/leases kv/lease/leases",
            pb.LeaseLeasesRequest,
            read,
            leases.leases,
        ),
    ]


def _node_methods(backend: Backend, client_urls: ClientUrls) -> list[Method]:
    """Return the methods that work at every level of the store."""
    cluster, node = ClusterService(backend, client_urls), MaintenanceService(backend)
    read = Access.READ
    rows = [
        ("Status", "status", pb.StatusRequest, read, node.status),
        ("Alarm", "alarm", pb.AlarmRequest, read, node.alarm),
        ("Defragment", "defragment", pb.DefragmentRequest, read, node.defragment),
        ("Hash", "hash", pb.HashRequest, read, node.hash),
        ("HashKV", "hashkv", pb.HashKVRequest, read, node.hash_kv),
        ("MoveLeader", "transfer-leadership", pb.MoveLeaderRequest, Access.ADMIN, node.move_leader),
    ]
    member_list = Method(
        "etcdserverpb.Cluster/MemberList",
        "cluster/member/list",
        pb.MemberListRequest,
        Access.PUBLIC,
        cluster.member_list,
        uses_store=False,
    )
    return [member_list] + [
        Method(
            f"etcdserverpb.Maintenance/{name}",
            f"maintenance/{route}",
            request_type,
            access,
            handler,
            uses_store=False,
        )
        for name, route, request_type, access, handler in rows
    ]


def _concurrency_methods(backend: Backend, limits: Limits) -> list[Method]:
    queue = LockQueue(backend, limits.watches)
    locks, elections = LockService(backend, queue), ElectionService(backend, queue)
    read, write = Access.READ, Access.WRITE
    election = "v3electionpb.Election"
    return [
        Method("v3lockpb.Lock/Lock", "lock/lock", pb.LockRequest, write, locks.lock, waits=True),
        Method("v3lockpb.Lock/Unlock", "lock/unlock", pb.UnlockRequest, write, locks.unlock),
        Method(
            f"{election}/Campaign",
            "election/campaign",
            pb.CampaignRequest,
            write,
            elections.campaign,
            waits=True,
        ),
        Method(
            f"{election}/Proclaim",
            "election/proclaim",
            pb.ProclaimRequest,
            write,
            elections.proclaim,
        ),
        Method(f"{election}/Resign", "election/resign", pb.ResignRequest, write, elections.resign),
        Method(f"{election}/Leader", "election/leader", pb.LeaderRequest, read, elections.leader),
        Method(
            f"{election}/Observe",
            "election/observe",
            pb.LeaderRequest,
            read,
            streaming=elections.observe,
            waits=True,
        ),
    ]


def _auth_methods(backend: Backend) -> list[Method]:
    auth = AuthService(backend)
    rows = [
        ("AuthEnable", "enable", auth.switch),
        ("AuthDisable", "disable", auth.switch),
        ("AuthStatus", "status", auth.status),
        ("UserAdd", "user/add", auth.add_user),
        ("UserGet", "user/get", auth.get_user),
        ("UserList", "user/list", auth.list_users),
        ("UserDelete", "user/delete", auth.change),
        ("UserChangePassword", "user/changepw", auth.change_password),
        ("UserGrantRole", "user/grant", auth.change),
        ("UserRevokeRole", "user/revoke", auth.change),
        ("RoleAdd", "role/add", auth.change),
        ("RoleGet", "role/get", auth.get_role),
        ("RoleList", "role/list", auth.list_roles),
        ("RoleDelete", "role/delete", auth.change),
        ("RoleGrantPermission", "role/grant", auth.change),
        ("RoleRevokePermission", "role/revoke", auth.change),
    ]
    return [
        Method(
            AUTH_SERVICE + name,
            f"auth/{route}",
            getattr(pb, f"Auth{name.removeprefix('Auth')}Request"),
            Access.READ if name == "AuthStatus" else Access.ADMIN,
            handler,
        )
        for name, route, handler in rows
    ]


def _health_methods(backend: Backend) -> list[Method]:
    health, service = HealthService(backend.monitor), "grpc.health.v1.Health"
    request, public = pb.HealthCheckRequest, Access.PUBLIC
    return [
        Method(f"{service}/Check", "", request, public, health.check, uses_store=False),
        Method(f"{service}/Watch", "", request, public, streaming=health.watch, uses_store=False),
    ]


_INSTEAD = {
    "memberadd": "zraft node add",
    "memberremove": "zraft node remove",
    "memberpromote": "zraft node promote",
    "memberupdate": "zraft cluster up --host, on the machine whose address changes",
    "downgrade": "zraft backup restore, with a backup from before the upgrade",
}


def unimplemented(path: str) -> RpcError:
    """Return the error for a method that the gateway lacks, by its gRPC or JSON path."""
    word = path.lower().replace("/", "")
    command = next((text for name, text in _INSTEAD.items() if name in word), "zraft --help")
    return RpcError(Code.UNIMPLEMENTED, f"zraft does not implement {path[:200]}: use {command}")
