"""Runs one consistency test: a private cluster, clients, faults, and the verdict.

    up ──▶ load ──▶ faults for the given time ──▶ heal, everything runs, traffic flows again
       ──▶ last reads of every key ──▶ down ──▶ check the history

The run owns everything that it starts. The cluster lives in a temporary directory and is gone at
the end, even after an interrupt. The run directory stays: `history.jsonl`, `faults.jsonl`,
`run.json` with the verdict, and the logs of the processes. Traces, which are long, stay only if
something was wrong: `zraft dashboard export --from` shows them.

**A run without enough activity is inconclusive**: too few operations succeeded, one kind of fault
hardly ever happened, or there was no traffic after the healing. A violation is reported regardless.
"""

import contextlib
import random
import re
import shutil
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec

from zraft import clock
from zraft.client.sync.client import Client
from zraft.cluster.control import Cluster, UpSpec
from zraft.cluster.health.conditions import leadership, members
from zraft.errors import RequestError, Unavailable
from zraft.faults.node_faults import stopping_fault
from zraft.protocol.supervisor import NodeRow
from zraft.testing.checker.linearizability import CheckResult
from zraft.testing.live.directory import gateway_bugs, keep_logs, node_bugs
from zraft.testing.live.faults.schedule import FaultSchedule
from zraft.testing.live.faults.target import TargetCluster, is_up
from zraft.testing.live.loads.drivers import Drivers
from zraft.testing.live.loads.load import Counts, LoadSpec
from zraft.testing.live.loads.progress import COMMIT_MS, ProgressCheck
from zraft.testing.live.loads.workloads import WORKLOADS, Verdict
from zraft.testing.live.resources import Resources, grown

NAME = "check"
HISTORY = "history.jsonl"
PROCESSES = 2
OPERATION_MS = 800
AFTER_HEAL_MS = 1_000  # of traffic after everything was healed
RECONNECT_MS = 10_000
RECOVERY_MS = 30_000
REPORT_EVERY_MS = 2_000
ENOUGH_EVERY_MS = 6_000  # at least one fault per this time, shared among the kinds
ENOUGH_ATTEMPTS = 20  # of a kind of call: faults alone do not make all of them fail
CRASHED = " crashed: "


class RunSpec(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a check run."""

    nemeses: list[str]
    time_ms: int
    clients: int
    seed: int
    nodes: int = 5
    keys: int = 12
    interval_ms: int = 5
    workload: str = "register"
    etcd: bool = False  # the clients use the etcd gateways

    @property
    def breaks_clocks(self) -> bool:
        """Whether leases may end early, so that locks are judged by their tokens alone."""
        return "clock" in self.nemeses


@dataclass(slots=True)
class RunProgress:
    """A progress report: the latest event, or None for a periodic count."""

    at_ms: int
    what: str | None
    counts: Counts


@dataclass(slots=True)
class RunResult:
    """The result of a run. `shortfalls` lists the reasons why it is inconclusive, if any."""

    spec: RunSpec
    check: Verdict
    counts: Counts
    faults: Counter[str]
    leader_changes: int
    shortfalls: list[str] = field(default_factory=list)
    crashes: list[str] = field(default_factory=list)
    stalls: list[str] = field(default_factory=list)  # violations of the rules of progress


def run_check(
    spec: RunSpec,
    directory: Path,
    environ: Mapping[str, str],
    tell: Callable[[RunProgress], None],
) -> RunResult:
    """Do a whole run and save it in `directory`, which must exist and be empty.

    Raises:
        SupervisorError: the cluster did not come up, or the load did not run.
        ControlError: the numbers make no sense.
    """
    with private_home(directory, environ) as (_, variables):
        etcd: dict[str, str | bool] = {"listen": "127.0.0.1:0"} if spec.etcd else {}
        Cluster.up(UpSpec(name=NAME, nodes=spec.nodes, etcd=etcd, owned=True), variables)
        run = _Run(spec, directory, Cluster.open(NAME, variables), variables, tell)
        run.work()
    run.crashes += node_bugs(directory) + gateway_bugs(directory)
    tell(run.progress(f"checking {_merge_history(directory)} operations"))
    check = WORKLOADS[spec.workload].judge(directory / HISTORY, clock_faults=spec.breaks_clocks)
    result = RunResult(
        spec, check, run.counts, run.faults, len(run.terms) - 1, run.shortfalls(), run.crashes
    )
    result.stalls = run.stalls
    if spec.etcd:
        result.shortfalls += _never_served(directory / HISTORY)
    (directory / "run.json").write_bytes(msgspec.json.encode(_summary(result)))
    if check.verdict in {"linearizable", "consistent"} and not (result.crashes or result.stalls):
        for trace in (directory / "logs").glob("*/trace.jsonl*"):
            trace.unlink()
    return result


class _InvokeTime(msgspec.Struct):
    invoke: int


def _merge_history(directory: Path) -> int:
    """Merge the clients' histories into one file, by invocation time; return the line count."""
    parts = [*directory.glob("clients-*.jsonl")]
    lines = [line for path in parts for line in path.read_bytes().splitlines(keepends=True)]
    begun = msgspec.json.Decoder(_InvokeTime)
    lines.sort(key=lambda line: begun.decode(line).invoke)
    (directory / HISTORY).write_bytes(b"".join(lines))
    for path in parts:
        path.unlink()
    return len(lines)


class _Attempt(msgspec.Struct):
    op: str
    process: str = ""
    status: str = "ok"


def _never_served(history: Path) -> list[str]:
    """Name the kinds of etcd calls that always failed. The others' successes would hide them."""
    outcomes: dict[str, list[str]] = {}
    for one in msgspec.json.Decoder(_Attempt).decode_lines(history.read_bytes()):
        if client := re.match(r"c(\d+)\.", one.process):
            kind = f"{one.op} by {'gRPC' if int(client[1]) % 2 else 'JSON'} clients"
            outcomes.setdefault(kind, []).append(one.status)
    kinds = [k for k, seen in outcomes.items() if len(seen) >= ENOUGH_ATTEMPTS and "ok" not in seen]
    return [f"not one call succeeded of: {', '.join(sorted(kinds))}"] if kinds else []


def _summary(result: RunResult) -> dict[str, Any]:
    check = result.check
    return {
        "spec": msgspec.to_builtins(result.spec),
        "verdict": check.verdict,
        "not_linearizable": check.not_linearizable if isinstance(check, CheckResult) else [],
        "counts": msgspec.to_builtins(result.counts),
        "faults": dict(result.faults),
        "leader_changes": result.leader_changes,
        "shortfalls": result.shortfalls,
        "crashes": result.crashes,
        "stalls": result.stalls,
    }


@contextlib.contextmanager
def private_home(
    directory: Path, environ: Mapping[str, str]
) -> Iterator[tuple[Path, dict[str, str]]]:
    """Yield a new temporary directory, and an environment that puts the cluster `NAME` there.

    On exit, stop that cluster, keep its logs in the run's `directory`, and remove everything else.
    """
    base = Path(tempfile.mkdtemp(prefix="zc"))  # short: socket paths start with it
    home, sockets = base / "h", base / "r"
    for path in (home, sockets):
        path.mkdir(mode=0o700)
    variables = {key: value for key, value in environ.items() if not key.startswith("ZRAFT_")}
    variables |= {"ZRAFT_HOME": str(home), "XDG_RUNTIME_DIR": str(sockets)}
    try:
        yield base, variables
    finally:
        try:
            if (home / NAME / "cluster.toml").exists():
                Cluster.open(NAME, variables).down()
        finally:
            keep_logs(home / NAME, directory)
            shutil.rmtree(base, ignore_errors=True)


def crashes_of(rows: Mapping[str, NodeRow]) -> list[str]:
    """Describe the unexpected exits of nodes and their gateways."""
    found = []
    for name, row in rows.items():
        end = row.last_exit
        if end is not None and not end.expected and not stopping_fault(end):
            how = end.signal or f"exit code {end.code}"
            found.append(f"{name}{CRASHED}{how}; {end.stderr_tail}".rstrip("; \n"))
        if row.etcd is not None and row.etcd.restarts:
            found.append(f"the etcd gateway of {name} failed; see gateway.exited in logs")
    return found


class _Run:
    """The phases of a run that need the cluster."""

    def __init__(
        self,
        spec: RunSpec,
        directory: Path,
        cluster: Cluster,
        variables: dict[str, str],
        tell: Callable[[RunProgress], None],
    ) -> None:
        self.counts = Counts()
        self.terms: set[int] = set()
        self.crashes: list[str] = []
        self.stalls: list[str] = []
        self._spec = spec
        self._directory = directory
        self._cluster = cluster
        self._variables = variables
        self._report = tell
        self._workload = WORKLOADS[spec.workload]
        self._target = TargetCluster(cluster, random.Random(spec.seed))
        self._schedule = FaultSchedule(self._target, spec.nemeses, directory)
        self.faults = self._schedule.counts
        self._began_ms = clock.now_ms()
        self._reported_ms = 0
        self._ok_after_heal = 0
        self._resources: dict[str, Resources] = {}

    def progress(self, what: str | None) -> RunProgress:
        """Return a progress report with the current counts."""
        return RunProgress(clock.now_ms() - self._began_ms, what, self.counts)

    def work(self) -> None:
        """Run the load and the faults, heal the cluster, and do the final reads."""
        with self._checking_progress():
            self._run_load()
        self._read_last()
        self._note_crashes()

    def _run_load(self) -> None:
        module = self._workload.etcd_module if self._spec.etcd else self._workload.module
        assert module is not None, "the command refuses such a workload"
        drivers = Drivers(module, self._load_specs(), self._variables)
        try:
            drivers.wait_for_traffic()
            self._resources = self._measure()
            self._began_ms = clock.now_ms()
            self._run_faults(drivers)
            self._heal(drivers)
            self._run_after_heal(drivers)
            self.crashes += grown(self._resources, self._measure(), clients=self._spec.clients)
            drivers.stop()
            self.counts = drivers.counts
        finally:
            drivers.close()

    @contextlib.contextmanager
    def _checking_progress(self) -> Iterator[None]:
        """Keep requests going through the block, and judge them after it, if the workload does."""
        spec = self._spec
        if not self._workload.checks_progress:
            yield
            return
        client = Client(NAME, environ=self._variables)
        with contextlib.closing(ProgressCheck(self._cluster, client)) as check:
            yield
            self._report(self.progress("checking progress"))
            check.check_requests("after everything was healed")
            if "pause" in spec.nemeses and spec.nodes > 2 and (leader := self._target.leader()):
                check.check_paused(leader)
            check.check_slow_commits(random.Random(spec.seed).randint(*COMMIT_MS))
        self.stalls = check.stalls

    def _measure(self) -> dict[str, Resources]:
        """Return what the nodes' processes hold now."""
        rows = self._cluster.table()
        pids = {name: row.pid for name, row in rows.items() if row.pid is not None}
        return {name: found for name, pid in pids.items() if (found := Resources.of(pid))}

    def _load_specs(self) -> list[LoadSpec]:
        spec = self._spec
        roles = self._workload.deal(spec.clients)
        interval_ms = spec.interval_ms * max(1, len(roles.watchers))  # each write wakes them all
        if roles.clients:  # each process with writers needs an auditor: see `store_load`
            missing = PROCESSES - len(roles.watchers)
            roles.watchers.extend(range(spec.clients, spec.clients + missing))
        urls = {name: self._cluster.file.etcd_url(name) for name in self._target.names}
        specs = [
            LoadSpec(
                cluster=NAME,
                nodes=self._target.names,
                clients=roles.clients[number::PROCESSES],
                watchers=roles.watchers[number::PROCESSES],
                holders=roles.holders[number::PROCESSES],
                workers=roles.workers[number::PROCESSES],
                keys=spec.keys,
                seed=spec.seed,
                interval_ms=interval_ms,
                timeout_ms=OPERATION_MS,
                path=str(self._directory / f"clients-{number}.jsonl"),
                etcd_urls=urls if spec.etcd else {},
                pads="power" in spec.nemeses,
            )
            for number in range(PROCESSES)
        ]
        return [one for one in specs if one.clients or one.holders or one.workers]

    def _run_faults(self, drivers: Drivers) -> None:
        """Inject faults until the time is up."""
        end_ms = self._began_ms + self._spec.time_ms
        while (now_ms := clock.now_ms()) < end_ms:
            self._schedule.undo_due(now_ms)
            self.counts = drivers.counts
            fault = self._schedule.inject()
            if fault is not None or now_ms >= self._reported_ms + REPORT_EVERY_MS:
                self._reported_ms = clock.now_ms()
                self._report(self.progress(None if fault is None else fault.what))
            self._note_term()
            drivers.watch(max(1, min(self._schedule.next_step_ms(), end_ms - clock.now_ms())))

    def _note_term(self) -> None:
        statuses = self._cluster.statuses(timeout_ms=200)
        self.terms |= {s.term for s in statuses.values() if s is not None and s.role == "leader"}

    def _heal(self, drivers: Drivers) -> None:
        """End all faults; return when every node runs and there is a leader."""
        end_ms = clock.now_ms() + RECOVERY_MS
        while self._schedule.active:
            self._schedule.undo_due(clock.now_ms())
            drivers.watch(50)
        while broken := [n for n, row in self._cluster.table().items() if not is_up(row)]:
            if clock.now_ms() >= end_ms:
                raise Unavailable(
                    f"{', '.join(broken)} did not come back in {RECOVERY_MS // 1000} s",
                    try_=f"look into {self._directory / 'logs'}",
                )
            drivers.watch(100)
        self._cluster.wait_for(["leader"], timeout_ms=RECOVERY_MS)
        self._note_term()
        self.counts = drivers.counts
        self._report(self.progress("everything healed"))

    def _run_after_heal(self, drivers: Drivers) -> None:
        """Let traffic flow. After a long outage, clients take a while to connect again."""
        before, end_ms = drivers.counts.ok, clock.now_ms() + RECONNECT_MS
        while not self._ok_after_heal and clock.now_ms() < end_ms:
            drivers.watch(AFTER_HEAL_MS)
            self._ok_after_heal = drivers.counts.ok - before

    def _read_last(self) -> None:
        with (
            Client(NAME, environ=self._variables, timeout=10) as client,
            (self._directory / "clients-last.jsonl").open("wb") as file,
        ):
            for read in self._workload.read_last:
                lines = read(client, self._target.names, self._spec.keys)
                file.writelines(line + b"\n" for line in lines)

    def _note_crashes(self) -> None:
        """Record unexpected process exits, and state hashes that differ between nodes."""
        self.crashes += crashes_of(self._cluster.table())
        with contextlib.suppress(RequestError):
            statuses = self._cluster.wait_for(["converged"], timeout_ms=10_000).statuses
            found = leadership(statuses)
            leader = None if found is None else statuses[found.leader]
            taking_part = {*statuses} if leader is None else members(leader, statuses)
            hashes = {n: s.state_hash for n, s in statuses.items() if s and n in taking_part}
            if len(set(hashes.values())) > 1:
                self.crashes.append(f"the nodes' states differ: {hashes}")

    def shortfalls(self) -> list[str]:
        """Return the reasons why this run is inconclusive."""
        spec = self._spec
        found = []
        enough = self._workload.enough_per_s * spec.time_ms // 1000
        if spec.etcd:  # its clients wait out a timeout at each paused or isolated gateway
            enough //= 2
        if self.counts.ok < enough:
            found.append(
                f"only {self.counts.ok} operations succeeded; a run needs at least {enough}"
            )
        least = max(1, spec.time_ms // ENOUGH_EVERY_MS // max(1, len(spec.nemeses)))
        for kind in spec.nemeses:
            if self.faults[kind] < least:
                found.append(f"only {self.faults[kind]} of {kind}; a run needs at least {least}")
        if not self._ok_after_heal:
            found.append("no operation succeeded after everything was healed")
        return found
