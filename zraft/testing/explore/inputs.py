"""What can happen to a member, apart from messages, as commands of the interaction language."""

from collections.abc import Iterator, Sequence

from zraft.core.model import NOBODY, Configuration, MemberId, Settings
from zraft.core.state import RaftState
from zraft.testing.explore.profiles import Kind
from zraft.testing.rafttest.timers import Timer, running_timers

Commands = tuple[str, ...]

_APART = Timer.ELECTION, Timer.CONTACT, Timer.PROMISE, Timer.HINT, Timer.HEARTBEAT, Timer.QUORUM
"""These are part of other inputs. Each further timer is a timeout of its own."""


def offered(
    st: RaftState, members: Sequence[MemberId], top_term: int, has_fetched: bool = False
) -> Iterator[tuple[Kind, Commands]]:
    """Yield the inputs that a member could get now. `top_term` is the highest of any member."""
    me, leads, timers = st.me, st.leadership is not None, running_timers(st)
    for commands in elections(me, st.settings, top_term - st.term):
        yield Kind.ELECTIONS, (f"step-down {me}", *commands) if leads else commands
    yield Kind.RESTARTS, (f"crash {me}", f"restart {me}")
    if st.leader_id != NOBODY:
        yield Kind.READS, (f"read {me}",)
    if st.applied_index > (0 if st.snapshot is None else st.snapshot.index):
        yield Kind.SNAPSHOTS, (f"snapshot {me}",)
    if has_fetched:
        yield Kind.FETCHES, (f"fetch {me}",)
    for timer in timers:
        if timer not in _APART:
            yield Kind.TIMEOUTS, (f"expire {me} {timer.value}",)
    if not leads:
        verb = "withhold-acks" if st.ack_limit is None else "resume-acks"
        yield Kind.WITHHOLDS, (f"{verb} {me}",)
        if st.leader_id != NOBODY and st.settings.pre_vote:
            yield Kind.TIMEOUTS, (f"peer-down {me} {st.leader_id}", f"expire {me} hint")
        return
    yield Kind.WRITES, (f"propose {me} x",)
    yield Kind.HEARTBEATS, (f"expire {me} heartbeat",)
    if st.settings.check_quorum:
        yield Kind.SILENCES, (f"age-answers {me}", f"expire {me} heartbeat")
        yield Kind.TIMEOUTS, (f"age-answers {me}", f"expire {me} quorum")
    yield Kind.TIMEOUTS, (f"step-down {me}",)
    for peer in st.peers:
        yield Kind.TIMEOUTS, (f"peer-down {me} {peer}",)
        yield Kind.TRANSFERS, (f"transfer {me} to={peer}",)
    for kind, change in _changes(st.configuration, members):
        yield kind, (f"change {me} {change}",)


def elections(me: MemberId, settings: Settings, terms_behind: int = 0) -> Iterator[Commands]:
    """Yield an election in the next term, and one after enough attempts to outbid all terms."""
    unbound = (f"expire {me} promise",) if settings.lease else ()
    if settings.pre_vote:
        yield (*unbound, f"expire {me} election")
        return
    yield (*unbound, f"campaign {me}")
    if terms_behind > 0:
        yield unbound + (f"campaign {me}",) * (terms_behind + 1)


def _changes(
    configuration: Configuration, members: Sequence[MemberId]
) -> Iterator[tuple[Kind, str]]:
    """Yield each single step, and the changes of several voters: swap one, and keep only one."""
    voters = configuration.voters
    for member in members:
        if member in voters:
            yield Kind.CHANGES, f"remove={member}"
            yield Kind.LEARNERS, f"demote={member}"
            if len(voters) > 2:
                others = ",".join(str(other) for other in voters if other != member)
                yield Kind.CHANGES, f"remove={others}"
        elif member in configuration.learners:
            yield Kind.LEARNERS, f"remove={member}"
            yield Kind.LEARNERS, f"promote={member}"
            yield from ((Kind.LEARNERS, f"promote={member} remove={one}") for one in voters)
        else:
            yield Kind.CHANGES, f"add={member}"
            yield Kind.LEARNERS, f"add-learner={member}"
