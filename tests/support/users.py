"""A replica with users, which tests feed entry by entry."""

from zraft.core.model import Command, EntryType
from zraft.machine.kv.commands import prefix_end
from zraft.machine.kv.store import KV
from zraft.machine.levels import WITH_USERS, encode_level
from zraft.machine.replica import Replica
from zraft.machine.rights import messages as m
from zraft.machine.rights.ranges import Mode, Right
from zraft.protocol.entries import EntryCodec, pack

ENABLE = m.AddUser("root"), m.GrantRole("root", "root"), m.EnableAuth(b"s" * 32)


def under(prefix, mode=Mode.READWRITE):
    """Return a right on a prefix."""
    return Right(prefix, prefix_end(prefix), mode)


def tenant(name, *rights):
    """Return the changes that add a user, with a role of its name."""
    user, role = m.AddUser(name, b"hash"), m.AddRole(name)
    return user, role, m.GrantRights(name, rights), m.GrantRole(name, name)


class UsersLog:
    """A replica, and the payloads that it has applied."""

    def __init__(self, level=WITH_USERS, machine=KV, objects=()):
        self.replica = Replica(machine(), objects=objects)
        self.payloads = []
        self.apply(encode_level(level), kind=EntryType.LEVEL)

    def apply(self, body, user=0, *, kind=EntryType.COMMAND, name=(0, 0)):
        """Apply an entry, and return its outcome."""
        command = Command(body, kind, *name).of_user(user)
        self.payloads.append(EntryCodec().encode(command, term=1, log_time_ms=10))
        return self.replica.apply(len(self.payloads), self.payloads[-1])

    def refusal(self, request, user=0, **options):
        """Apply a command or a change of the users; return its refusal, or ""."""
        if not isinstance(request, bytes):
            request, options["kind"] = pack(request), EntryType.USERS
        outcome = self.apply(request, user, **options)
        return outcome.result.decode() if outcome.code else ""

    def change(self, *changes):
        """Apply changes that must succeed."""
        assert not any(map(self.refusal, changes))

    def add(self, name, *rights):
        """Add a user with these rights, and return its id."""
        self.change(*tenant(name, *rights))
        return self.replica.users.users[name].id

    def restore(self):
        """Go on with a replica that was restored from a snapshot."""
        old, self.replica = self.replica, Replica(KV())
        self.replica.restore(old.applied, old.snapshot())
        assert self.replica.digest() == old.digest()
        assert [*self.replica.snapshot()] == [*old.snapshot()]
