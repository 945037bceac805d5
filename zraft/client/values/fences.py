"""The `fence` of a proxy: which turn of which lock its commands depend on."""

from zraft.client.values.arguments import FenceSource, HeldLease
from zraft.errors import LockLost, NotHeld
from zraft.machine.objects.addressed import NO_FENCE, Fence
from zraft.text import printable


class Fencing:
    """Supplies the fence of each command.

    An election's object is held again and again. Work that is left over from a lost turn must not
    use the token of the next one, so a proxy that is made during a turn keeps that turn's fence.

    If another thread or task had that turn, the maker may be its worker, or may be about to wait
    for the lock. So such a proxy also serves a caller that has acquired the lock itself.
    """

    def __init__(self, holder: FenceSource | None) -> None:
        """TypeError unless `holder` is a lock or the like; None means no fence."""
        self._holder = holder
        self._kept: tuple[Fence, HeldLease] | None = None
        self._is_borrowed = False
        if holder is None:
            return
        if not all(hasattr(holder, name) for name in ("name", "key", "token")):
            raise TypeError(f"a fence is a lock, an election or a job, not {type(holder).__name__}")
        fence, lease = _turn_of(holder)
        if lease is not None and not lease.is_inherited:
            self._kept, self._is_borrowed = (fence, lease), not _is_callers_turn(holder)

    def current(self) -> Fence:
        """Return the fence for a command. Only the cluster can tell whether it still holds.

        Raises:
            NotHeld: the lock has not been acquired, or only by the parent of this fork.
        """
        if self._holder is None:
            return NO_FENCE
        kept = None if self._is_borrowed and _is_callers_turn(self._holder) else self._kept
        fence, lease = kept or _turn_of(self._holder)
        if not (fence.key and fence.token) or (lease is not None and lease.is_inherited):
            raise NotHeld(
                f"{self._title} is not held; nothing was sent",
                try_="call the proxy's commands inside the block that holds it",
            )
        return fence

    def lost(self, called: str) -> LockLost:
        """Return the error for a command that the fence has stopped."""
        return LockLost(
            f"{called} was refused, because {self._title} is lost; nothing changed",
            why="its key is gone: it has expired, was released, or belongs to another cluster",
            try_="acquire it again, and make a new proxy with it",
        )

    @property
    def _title(self) -> str:
        assert self._holder is not None, "only a fence is lost"
        return f'the fence "{printable(self._holder.name)}"'


def _is_callers_turn(holder: FenceSource) -> bool:
    ask = getattr(holder, "_is_callers_turn", None)  # a program's own holder cannot tell
    return ask is None or ask()


def _turn_of(holder: FenceSource) -> tuple[Fence, HeldLease | None]:
    """Return the fence of the latest turn, and its lease until the end of its block."""
    fence = Fence(holder.key, holder.token)
    try:
        # A job whose `lease` was read has to revoke it, which a fence does not need.
        return fence, getattr(holder, "_claim_lease", None) or holder.lease
    except NotHeld:
        return fence, None
