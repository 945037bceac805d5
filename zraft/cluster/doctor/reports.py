"""The results of `zraft doctor`: about this machine and its files, and about a lost cluster."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path

from msgspec import Struct, field

from zraft.advice import Text, joined, suggest
from zraft.cluster.backup.backups import has_state_files, origin_of, verify_state_files
from zraft.cluster.backup.recovery.plan import lost_origin
from zraft.cluster.backup.recovery.replay import FatalEntry, ReplayOptions, find_fatal_entries
from zraft.cluster.backup.reporter import Reporter
from zraft.cluster.doctor.checkup import Check, ClusterProblem, Verdict
from zraft.cluster.doctor.entries import describe_entry
from zraft.cluster.doctor.environment import check_clusters, check_environment
from zraft.errors import ChangedResultError, UnusableStateError, ZraftError
from zraft.protocol.results import Result
from zraft.storage.directory import MEMBER_FILE, open_member
from zraft.storage.inspection import LogDamage, TornEnd
from zraft.storage.survivors import Survivor, SurvivorComparison
from zraft.topology.paths import read_cluster_file, state_root


class CheckRow(Struct):
    """A `Check` without its problem."""

    name: str
    verdict: Verdict
    says: str
    try_: Text | None = field(name="try")


class Checkup(Result, tag="zraft.doctor/1", kw_only=True):
    """The checks of this machine and its clusters. It is `ok` if none is an error."""

    checks: list[CheckRow]
    problems: list[ClusterProblem]

    @classmethod
    def of(cls, checks: Sequence[Check]) -> Checkup:
        """Sum up some checks."""
        problems = [one.problem for one in checks if one.problem is not None]
        rows = [CheckRow(one.name, one.verdict, one.says, one.try_ or None) for one in checks]
        return cls(ok=all(one.verdict != "error" for one in rows), checks=rows, problems=problems)


def check_installation(environ: Mapping[str, str], report: Reporter) -> list[Check]:
    """Check this machine and every cluster of this user."""
    with report.working("measuring the disk"):
        checks = [*check_environment(environ), *check_clusters(environ)]
    with report.working("reading the state's files"):
        for directory in local_members(environ):
            for check in check_state_files([directory]):
                # Deleted tables open as empty ones, which pass the scan.
                if check.verdict != "ok" or not lacks_files(directory, checks):
                    checks.append(check)
    return checks


class SurvivorRow(Struct, kw_only=True):
    """The log of one member."""

    name: str
    member_id: str
    directory: str
    term: int
    first_index: int
    last_index: int
    last_term: int
    snapshot_index: int
    last_written: str  # by the wall clock of the machine that wrote it
    torn: TornEnd | None
    damage: LogDamage | None


class Contradiction(Struct):
    """A log that differs from the best one."""

    name: str
    from_index: int


class LostCluster(Result, tag="zraft.doctor.survivors/1", kw_only=True):
    """A `SurvivorComparison`, with names. It is `ok` if no acknowledged write can be lost."""

    cluster: str
    cluster_id: str
    best: str
    last_index: int
    last_term: int
    members: list[SurvivorRow]
    voters: list[str]
    missing: list[str]
    has_quorum: bool
    may_be_lost: bool
    certain_index: int
    shared_index: int
    known_index: int
    rivals: list[str]
    contradictions: list[Contradiction]
    state_files: list[CheckRow]


def examine(found: SurvivorComparison) -> LostCluster:
    """Check the files of the survivors' states, and return what is known about their cluster."""
    best = found.best
    names = {member_id: name for name, member_id in best.member.members}
    names |= {one.member.member_id: one.member.name for one in found.survivors}
    names |= {one.member_id: one.name for one in found.configuration.members}
    files = Checkup.of([*check_state_files(one.member.directory for one in found.survivors)])
    return LostCluster(
        ok=files.ok and not found.may_be_lost,
        cluster=best.member.cluster,
        cluster_id=f"{best.member.cluster_id:016x}",
        best=best.member.name,
        last_index=best.last_id.index,
        last_term=best.last_id.term,
        members=[*map(_row, found.survivors)],
        voters=[names.get(one, f"{one:016x}") for one in found.configuration.voters],
        missing=sorted(names.get(one, f"{one:016x}") for one in found.missing),
        has_quorum=found.has_quorum,
        may_be_lost=found.may_be_lost,
        certain_index=found.certain_index,
        shared_index=found.shared_index,
        known_index=found.known_index,
        rivals=[one.member.name for one in found.rivals],
        contradictions=[Contradiction(*one) for one in found.contradictions],
        state_files=files.checks,
    )


def _row(one: Survivor) -> SurvivorRow:
    times_s = [path.stat().st_mtime for path in one.member.wal_directory.glob("*.wal")]
    return SurvivorRow(
        name=one.member.name,
        member_id=f"{one.member.member_id:016x}",
        directory=str(one.member.directory),
        term=one.log.hard_state.term,
        first_index=one.log.entries.first_index,
        last_index=one.last_id.index,
        last_term=one.last_id.term,
        snapshot_index=0 if one.snapshot is None else one.snapshot.index,
        last_written=datetime.fromtimestamp(max(times_s, default=0), UTC).isoformat(),
        torn=one.log.torn,
        damage=one.log.damage,
    )


class FatalRow(Struct):
    """An entry that stops the state machine, and how."""

    index: int
    command: str
    effect: str


class Replay(Result, tag="zraft.doctor.replay/1", kw_only=True):
    """What stops the best log. `changed`: the code computes another result than it once did."""

    node: str
    last_index: int
    fatal: list[FatalRow]
    changed: str | None


def replay_options(entry_timeout_ms: int) -> ReplayOptions:
    """Return options by which commands read as in a log."""
    return ReplayOptions(entry_timeout_ms, lambda payload: describe_entry(payload, {}).text)


def replay_best(
    found: SurvivorComparison, entry_timeout_ms: int, report: Reporter
) -> tuple[Replay, list[FatalEntry], ChangedResultError | None]:
    """Replay the best log; return the result, and the details of its `fatal` and `changed`."""
    best, options, changed = found.best, replay_options(entry_timeout_ms), None
    try:
        fatal = find_fatal_entries(best, lost_origin(found), options, report)
    except ChangedResultError as error:
        fatal, changed = [], error
    result = Replay(
        ok=not (fatal or changed),
        node=best.member.name,
        last_index=best.last_id.index,
        fatal=[FatalRow(one.log_index, one.command, one.effect) for one in fatal],
        changed=None if changed is None else changed.what,
    )
    return result, fatal, changed


def lacks_files(directory: Path, checks: Iterable[Check]) -> bool:
    """Return whether these checks report that the node in a directory has lost a file."""
    lost = (one.problem for one in checks if one.problem and one.problem.code == "file-lost")
    return any(one.cluster == directory.parent.name and directory.name in one.nodes for one in lost)


def local_members(environ: Mapping[str, str]) -> list[Path]:
    """Return the directories of the present nodes of all this user's clusters."""
    found = sorted(path.parent for path in state_root(environ).glob(f"*/*/{MEMBER_FILE}"))
    return [directory for directory in found if "." not in directory.name]


def check_state_files(directories: Iterable[Path]) -> Iterator[Check]:
    """Yield a check for each member that has such files, or should have them."""
    for directory in directories:
        try:
            member = open_member(directory, needs_log=False)
            if not has_state_files(member):
                continue
        except ZraftError:  # other checks report that
            continue
        title, files = f"cluster {member.cluster}", f"the state's files of {member.name}"
        try:
            verify_state_files(member, origin_of(read_cluster_file(directory.absolute().parent)))
        except UnusableStateError as error:
            says = f"{files} cannot be used: {error.why or error.what}"
            try_ = (
                suggest("node replace", member.name, cluster=member.cluster)
                + "; if the others are no majority, restore a backup, or rescue what is"
                " left: "
                + suggest("doctor", directory, new_cluster="NEW", accept_loss=True, cluster="")
            )
            yield Check(title, "error", says, try_)
        except ZraftError as error:
            says = f"{files} were not checked: {error.what}"
            yield Check(title, "warn", says, joined("", error.advice[:1]))
        else:
            yield Check(title, "ok", f"{files} are whole")
