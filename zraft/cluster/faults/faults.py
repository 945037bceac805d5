"""Injecting and healing faults from a program: `Cluster.faults`.

    fault = cluster.faults.partition([["n1", "n2"]], for_ms=2_000, owner="check")
    cluster.faults.drop([("n1", "n3")], 0.3)
    cluster.faults.disk_slow("leader", 400)
    cluster.faults.clock("n2", rate=1.5)
    cluster.faults.power_cut("all")
    cluster.faults.lose_reply(key="balance", nth=3)
    cluster.faults.list()
    cluster.faults.heal(fault.id)          # or kind="partition", or nothing: all of them

When the call returns, the fault is in effect in every running node. It belongs to your process and
ends with it; `owner` is a label for display. A fault with owner "cli" belongs to no process: it
lasts until it is healed or expires. Node names are those of the cluster file; links are pairs
(from, to). Faults of disks and clocks also take the targets of the command line, such as `leader`.

On several hosts, each supervisor applies the same fault to its own nodes. An unreachable host does
not get it; `silent` lists that host's nodes.
"""

from __future__ import annotations

import os
import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypedDict, Unpack

import msgspec

from zraft.advice import suggest
from zraft.cluster.connect.advising import advising
from zraft.cluster.connect.supervisors.record import supervisor_dir
from zraft.cluster.connect.supervisors.remote import SILENT, UNKNOWN, Host, host_of, other_hosts
from zraft.cluster.connect.targets import needs_roles, resolve, views
from zraft.cluster.faults.call_faults import CallFaults
from zraft.cluster.faults.renewal import keep_renewing, lease_of_this_process
from zraft.cluster.faults.views import FaultView, check_allowed
from zraft.cluster.health.conditions import may_hold_data
from zraft.errors import ControlError, NotFound
from zraft.faults.calls.armed import calls_dir
from zraft.faults.calls.kinds import check_call_fault
from zraft.faults.node_faults import check_node_fault
from zraft.protocol.node import (
    ClockName,
    ControlFailure,
    DiskOperation,
    FaultKind,
    FaultStatus,
    Heal,
    NodeStatus,
    PowerLoss,
)
from zraft.protocol.supervisor import (
    FaultsReply,
    FlippedBit,
    GetFaults,
    HealFaults,
    HeldFault,
    PutFault,
    RecordCalls,
    RotFile,
    RottingFile,
    ShortenedLog,
    ShortenLog,
    SupervisorReply,
    SupervisorRequest,
)
from zraft.transport.control import error_of

if TYPE_CHECKING:
    from zraft.cluster.control import Cluster

CLI = "cli"
REQUEST_TIMEOUT_MS = 20_000
TRACK_MS = 200  # how long a power cut tracks writes beforehand

Link = tuple[str, str]
Targets = str | Sequence[str]
AskOwners = Callable[
    [Mapping[Host | None, SupervisorRequest], int], Mapping[Host | None, SupervisorReply]
]


Views = list[FaultView]


class NodeOptions(TypedDict, total=False):
    """The arguments of every fault of disks or clocks; they mean what they do in `Faults.put`."""

    seed: int
    for_ms: int | None
    owner: str


class Options(NodeOptions, total=False):
    """The arguments of `Faults.put` that apply to every kind of bad link."""

    messages: Sequence[str]


@advising
class Faults(CallFaults):
    """The faults of one cluster. Changes start a local supervisor if none is running."""

    def __init__(self, cluster: Cluster, ask_owners: AskOwners, environ: Mapping[str, str]) -> None:
        """Use `Cluster.faults`."""
        self._environ = environ
        self._cluster = cluster
        self.advisor = cluster.advisor
        self._ask_owners = ask_owners
        self._names = cluster.file.names

    # -------------------------------------------------------------------------------- cut links

    def partition(
        self,
        groups: Sequence[Sequence[str]],
        *,
        for_ms: int | None = None,
        owner: str = "script",
        add: bool = False,
    ) -> FaultView:
        """Split the network into groups. The nodes that you do not name are one more group.

        Without `add`, this replaces earlier partitions; `replaced` has their ids.

        Raises:
            ControlError: unknown names, a node in two groups, or nothing is separated.
        """
        parts = [list(dict.fromkeys(group)) for group in groups if group]
        named = [name for part in parts for name in part]
        self._check_names(named)
        twice = sorted({name for name in named if named.count(name) > 1})
        if twice:
            raise ControlError(
                f"{', '.join(twice)} cannot be on two sides of a partition",
                why="a node is in one group; nodes that are in none are one more group",
            )
        rest = [name for name in self._names if name not in named]
        parts += [rest] if rest else []
        if len(parts) < 2:
            raise ControlError(
                "that separates no nodes",
                why="all of them are on one side",
                try_="name some of them; the others are the other side",
            )
        side = {name: number for number, part in enumerate(parts) for name in part}
        links = [pair for pair in self.all_links() if side[pair[0]] != side[pair[1]]]
        return self.put("partition", links, groups=parts, for_ms=for_ms, owner=owner, add=add)

    def isolate(
        self, names: Sequence[str], *, for_ms: int | None = None, owner: str = "script"
    ) -> FaultView:
        """Cut each of these nodes off from all others, and from each other."""
        self._check_names(names)
        links = [pair for pair in self.all_links() if set(pair) & set(names)]
        groups = [[name] for name in dict.fromkeys(names)]
        return self.put("isolate", links, groups=groups, for_ms=for_ms, owner=owner)

    def one_way(
        self,
        from_: Sequence[str],
        to: Sequence[str],
        *,
        for_ms: int | None = None,
        owner: str = "script",
    ) -> FaultView:
        """Drop everything from one set of nodes to the other; the way back stays open."""
        self._check_names([*from_, *to])
        links = [(one, other) for one, other in self.all_links() if one in from_ and other in to]
        return self.one_way_links(links, for_ms=for_ms, owner=owner)

    def one_way_links(
        self, links: Iterable[Link], *, for_ms: int | None = None, owner: str = "script"
    ) -> FaultView:
        """Drop everything on these links, in their direction only."""
        return self.put("one-way", links, for_ms=for_ms, owner=owner)

    # -------------------------------------------------------------------------------- bad links

    def drop(self, links: Iterable[Link], rate: float, **options: Unpack[Options]) -> FaultView:
        """Lose this fraction of the messages on these links."""
        return self.put("drop", links, rate=rate, **options)

    def duplicate(
        self, links: Iterable[Link], rate: float, **options: Unpack[Options]
    ) -> FaultView:
        """Send this fraction of the messages twice."""
        return self.put("duplicate", links, rate=rate, **options)

    def reorder(self, links: Iterable[Link], rate: float, **options: Unpack[Options]) -> FaultView:
        """Let later messages overtake this fraction of the messages."""
        return self.put("reorder", links, rate=rate, **options)

    def corrupt(self, links: Iterable[Link], rate: float, **options: Unpack[Options]) -> FaultView:
        """Damage this fraction of the messages; their receivers drop and count them."""
        return self.put("corrupt", links, rate=rate, **options)

    def delay(
        self,
        links: Iterable[Link],
        delay_ms: int,
        *,
        jitter_ms: int = 0,
        normal: bool = False,
        rate: float = 1.0,
        **options: Unpack[Options],
    ) -> FaultView:
        """Hold messages for `delay_ms` ± `jitter_ms`; see `put`."""
        spread: dict[str, Any] = {"jitter_ms": jitter_ms, "normal": normal}
        return self.put("delay", links, delay_ms=delay_ms, rate=rate, **spread, **options)

    # ---------------------------------------------------------------------------------- any fault

    def put(
        self,
        kind: FaultKind,
        links: Iterable[Link],
        *,
        rate: float = 1.0,
        delay_ms: int = 0,
        jitter_ms: int = 0,
        normal: bool = False,
        messages: Sequence[str] = (),
        seed: int = 0,
        groups: Sequence[Sequence[str]] = (),
        for_ms: int | None = None,
        owner: str = "script",
        add: bool = False,
    ) -> FaultView:
        """Put a fault on these links: `drop`, `delay`, `duplicate`, `reorder`, `corrupt`, …

        Args:
            kind: see `zraft.faults.kinds`; faults of disks and clocks have their own methods.
            links: pairs (from, to).
            rate: the fraction of messages that it affects, above 0, up to 1.
            delay_ms: how long `delay` holds a message, ± `jitter_ms`; `normal`: the jitter is a
                standard deviation.
            messages: kinds of messages, `append`, `vote-reply`, …; none: all of them.
            seed: repeats what the fault does to the same messages.
            groups: the sides that `partition` and `isolate` show to people.
            for_ms: how long it lasts; None: until healed.
            owner: a label for display. With "cli", the fault outlives this process.
            add: keep existing partitions.

        Raises:
            ControlError: an unknown node or message, an impossible number, or no link (exit 2).
        """
        pairs = [*dict.fromkeys(links)]
        self._check_names([name for pair in pairs for name in pair])
        if not pairs or any(one == other for one, other in pairs):
            raise ControlError(
                "there is no link to break",
                why="a link needs two different nodes",
                try_="n1:n2",
            )
        return self._inject(
            kind,
            links=pairs,
            groups=[list(group) for group in groups],
            rate=rate,
            delay_ms=delay_ms,
            jitter_ms=jitter_ms,
            normal=normal,
            messages=list(messages),
            seed=seed,
            owner=owner,
            for_ms=for_ms,
            add=add,
        )

    def _inject(
        self, kind: FaultKind, *, owner: str, links: Sequence[Link] = (), **fields: Any
    ) -> FaultView:
        pid = 0 if owner == CLI else os.getpid()
        request = PutFault(kind=kind, links=[*links], by=owner, owner_pid=pid, **fields)
        if request.calls is not None:
            check_call_fault(_valid(request))
            check_allowed(self._cluster.file)
        elif not links:
            check_node_fault(_valid(request))
        (view,) = self._send(request)
        return view

    # --------------------------------------------------------------------------- disks and clocks

    def disk_slow(
        self,
        nodes: Targets,
        delay_ms: int,
        *,
        jitter_ms: int = 0,
        on: DiskOperation | Sequence[DiskOperation] = "sync",
        rate: float = 1.0,
        **options: Unpack[NodeOptions],
    ) -> FaultView:
        """Make the fraction `rate` of these disk operations take `delay_ms` ± `jitter_ms` more."""
        fields = {"delay_ms": delay_ms, "jitter_ms": jitter_ms, "on": _listed(on), "rate": rate}
        return self._put_on_nodes("disk-slow", nodes, fields, **options)

    def disk_full(self, nodes: Targets, **options: Unpack[NodeOptions]) -> FaultView:
        """Fail every write with ENOSPC. A node that stops for it starts when the fault ends."""
        return self._put_on_nodes("disk-full", nodes, {"on": ["write"]}, **options)

    def disk_error(
        self,
        nodes: Targets,
        *,
        on: DiskOperation | Sequence[DiskOperation] = "sync",
        rate: float = 1.0,
        **options: Unpack[NodeOptions],
    ) -> FaultView:
        """Fail the fraction `rate` of these disk operations with EIO; otherwise as `disk_full`."""
        return self._put_on_nodes("disk-error", nodes, {"on": _listed(on), "rate": rate}, **options)

    def clock(
        self,
        nodes: Targets,
        *,
        rate: float = 1.0,
        jump_ms: int = 0,
        only: ClockName | None = None,
        **options: Unpack[NodeOptions],
    ) -> FaultView:
        """Make the loop's clock and the wall clock, or `only` one, jump and run at `rate`.

        The loop's clock never goes back: not by a negative jump, and not when the fault ends.
        """
        fields = {"clock_rate": rate, "jump_ms": jump_ms, "only": only}
        return self._put_on_nodes("clock", nodes, fields, **options)

    def track_writes(self, nodes: Targets, **options: Unpack[NodeOptions]) -> FaultView:
        """Track from now on what is not synced, so that a later power cut can lose it.

        Meanwhile each sync takes 10 ms longer, and a crash point cuts the power too.
        """
        return self._put_on_nodes("track-writes", nodes, {}, **options)

    def power_cut(
        self,
        nodes: Targets,
        *,
        track_ms: int = TRACK_MS,
        seed: int = 0,
        for_ms: int | None = None,
        owner: str = "script",
    ) -> dict[str, PowerLoss | None]:
        """Track writes for `track_ms`, then kill the nodes at once and lose unsynced data.

        They stay down until you start them, or for `for_ms`.

        Returns:
            What each node lost; None for one that did not answer in time, and so lost nothing.

        Raises:
            NotRunning: one of them was down already (exit 3); the others have lost power.
        """
        results = self._cluster.power_cut(
            self._resolve(nodes, seed), track_ms=track_ms, seed=seed, for_ms=for_ms, owner=owner
        )
        for result in results:
            if result.failure is not None:
                raise error_of(result.failure)
        return {result.name: result.power_loss for result in results}

    def disk_rot(
        self,
        node: str,
        file: RottingFile = "wal",
        *,
        confirmed: bool = False,
        seed: int = 0,
        owner: str = "script",
    ) -> FlippedBit:
        """Flip one bit in the log or the newest snapshot of a node that is down.

        The fault has the id `n1-wal` or `n1-snapshot`. It outlasts this process and the cluster's,
        until `heal` flips the bit back or the node is replaced.

        Raises:
            ControlError: the cluster may hold data, and the damage is not `confirmed` (exit 2).
            Conflict: the node is running (exit 5).
            NotFound: it has no such file (exit 4).
        """
        request = _valid(RotFile(name=node, file=file, seed=seed, by=owner))
        again = f'faults.disk_rot("{node}", "{file}", confirmed=True)'
        reply = self._damage(request, file, confirmed=confirmed, again=again)
        assert isinstance(reply, FlippedBit), f"not an answer about rot: {reply}"
        return reply

    def shorten_log(
        self, node: str, entries: int = 1, *, roll_back: bool = False, confirmed: bool = False
    ) -> ShortenedLog:
        """Remove at least the last `entries` from the log of a node that is down. It has no heal.

        The node then refuses to start. With `roll_back`, its whole directory looks like an older
        image instead, and only the other members can tell. Raises like `disk_rot`.
        """
        request = _valid(ShortenLog(name=node, entries=entries, roll_back=roll_back))
        again = f'faults.shorten_log("{node}", {entries}, {roll_back=}, confirmed=True)'
        reply = self._damage(request, "wal", confirmed=confirmed, again=again)
        assert isinstance(reply, ShortenedLog), f"not an answer about a log: {reply}"
        return reply

    def _damage(
        self, request: RotFile | ShortenLog, file: RottingFile, *, confirmed: bool, again: str
    ) -> object:
        node = request.name
        self._check_names([node])
        if not confirmed and may_hold_data(self._cluster.statuses()):
            check_allowed(self._cluster.file)  # a confirmation would not help then
            raise ControlError(
                f"this needs your confirmation: damage the {file} of {node}",
                why=f'"{self._cluster.name}" may hold data',
                try_=again,
            )
        return self._ask(host_of(self._cluster.file, node), request)

    def _ask(self, host: Host | None, request: SupervisorRequest) -> SupervisorReply:
        reply = self._ask_owners({host: request}, REQUEST_TIMEOUT_MS)[host]
        if isinstance(reply, ControlFailure):
            raise error_of(reply)
        return reply

    def _put_on_nodes(
        self,
        kind: FaultKind,
        nodes: Targets,
        fields: Mapping[str, Any],
        *,
        seed: int = 0,
        for_ms: int | None = None,
        owner: str = "script",
    ) -> FaultView:
        names = [*self._resolve(nodes, seed)]
        return self._inject(kind, nodes=names, seed=seed, for_ms=for_ms, owner=owner, **fields)

    def _resolve(self, nodes: Targets, seed: int) -> Sequence[str]:
        words, cluster = _listed(nodes), self._cluster
        if not needs_roles(words, [*self._names, "all"]):
            known = views(dict.fromkeys(self._names), {})
        elif "leader" in words:  # there may be none for a moment
            known = views(cluster.wait_for(["leader"]).statuses, cluster.table())
        else:
            known = views(*cluster.overview())
        return resolve(words, known, random.Random(seed or None))

    # ------------------------------------------------------------------------------------- calls

    def record_calls(self) -> Path:
        """Record the calls that reach this host, until the cluster stops; return the directory.

        `zraft.faults.calls.records.read_calls` reads it.
        """
        self._ask(None, RecordCalls())
        return calls_dir(supervisor_dir(self._cluster.directory))

    # --------------------------------------------------------------------------- heal and list

    def heal(self, *ids: str, kind: FaultKind | None = None) -> Views:
        """End the faults with these ids, of this kind, or, with neither, all; return them.

        Raises:
            NotFound: there is no such id (exit 4).
        """
        return self._send(HealFaults(ids=[*ids], kind=kind))

    def list(self) -> Views:
        """Return the faults that are in force. Starts nothing.

        If no supervisor answers, the list is built from the nodes' statuses.
        """
        held = self.held()
        return faults_of(self._cluster.statuses()) if held is None else held

    def held(self) -> Views | None:
        """Return the faults that the supervisors hold; None if none answers. Starts nothing."""
        replies = self._cluster.ask_supervisors(GetFaults())
        held = [reply for reply in replies if isinstance(reply, FaultsReply)]
        return _views(held) if held else None

    def all_links(self) -> Sequence[Link]:
        """Return every pair of two nodes, both ways."""
        return [(one, other) for one in self._names for other in self._names if one != other]

    def _send(self, request: PutFault | HealFaults) -> Views:
        """Send the request to the supervisors that it concerns; return the affected faults.

        Raises:
            ZraftError: a host refused it, or none was reachable; it is in effect nowhere.
        """
        hosts = other_hosts(self._cluster.file)
        remote: SupervisorRequest = request
        if hosts and isinstance(request, PutFault):
            request, remote = _shared(request)
        requests: dict[Host | None, SupervisorRequest] = dict.fromkeys(hosts, remote)
        if self._cluster.file.members:
            requests[None] = request
        if isinstance(request, PutFault) and request.nodes:
            concerned = {host_of(self._cluster.file, name) for name in request.nodes}
            requests = {host: one for host, one in requests.items() if host in concerned}
        replies = self._ask_owners(requests, REQUEST_TIMEOUT_MS)
        done = [reply for reply in replies.values() if isinstance(reply, FaultsReply)]
        failures = {h: reply for h, reply in replies.items() if isinstance(reply, ControlFailure)}
        refused = [one for one in failures.values() if one.code not in {SILENT, UNKNOWN}]
        if isinstance(request, HealFaults) and done:  # the others have nothing to end
            refused = [one for one in refused if one.code != NotFound.code]
        if refused or not done:
            if done and isinstance(request, PutFault):
                self._ask_owners(
                    dict.fromkeys(requests, HealFaults(ids=[request.id])), REQUEST_TIMEOUT_MS
                )
            raise error_of((refused or [*failures.values()])[0])
        if isinstance(remote, PutFault) and remote.lease:
            keep_renewing(self._cluster.link, self._environ)
        quiet = [host for host, one in failures.items() if one.code in {SILENT, UNKNOWN}]
        silent = [name for host in quiet if host is not None for name in host.nodes]
        return [msgspec.structs.replace(one, silent=silent) for one in _views(done)]

    def _check_names(self, names: Iterable[str]) -> None:
        for name in names:
            if name not in self._names:
                raise ControlError(
                    f'no node "{name}"',
                    why=f"the nodes are {', '.join(self._names)}",
                    try_=suggest("node list"),
                )


def _listed(words: str | Sequence[str]) -> list[str]:
    return [words] if isinstance(words, str) else [*words]


def _valid[Request: (PutFault, RotFile, ShortenLog)](request: Request) -> Request:
    """Return the request if its fields have their types and values; ControlError otherwise."""
    try:
        return msgspec.convert(msgspec.to_builtins(request), type(request))
    except msgspec.ValidationError as error:
        raise ControlError("that is not a valid fault", why=str(error)) from None


def _shared(request: PutFault) -> tuple[PutFault, PutFault]:
    """Return the request for this host and that for others: one fault, with one id and one seed."""
    rng = random.SystemRandom()
    local = msgspec.structs.replace(
        request,
        id=f"f{rng.randrange(10_000, 100_000)}",
        seed=request.seed or rng.randrange(1, 1 << 31),
    )
    lease = lease_of_this_process() if request.owner_pid else ""
    return local, msgspec.structs.replace(local, owner_pid=0, lease=lease)


def _views(replies: Iterable[FaultsReply]) -> list[FaultView]:
    """Merge the hosts' replies into one view per fault."""
    found: dict[str, FaultView] = {}
    for reply in replies:
        for fault in reply.all_faults:
            view = _view(fault, reply.now_ms, [old.rule.id for old in reply.replaced])
            if (before := found.get(view.id)) is not None:
                view = msgspec.structs.replace(
                    before,
                    hits=before.hits + view.hits,
                    replaced=[*dict.fromkeys([*before.replaced, *view.replaced])],
                )
            found[view.id] = view
    missed = [name for reply in replies for name in reply.missed]
    return [msgspec.structs.replace(view, missed=missed) for view in found.values()]


def _view(fault: HeldFault, now_ms: int, replaced: list[str]) -> FaultView:
    rule = fault.rule
    return FaultView(
        **rule.fields(),
        id=rule.id,
        age_ms=max(0, now_ms - rule.since_ms),
        left_ms=None if rule.until_ms is None else max(0, rule.until_ms - now_ms),
        hits=fault.hits,
        replaced=replaced,
    )


def faults_of(statuses: dict[str, NodeStatus | None]) -> list[FaultView]:
    """Return the faults that the nodes report, sorted by id, with their hits summed.

    A fault set directly on one node (`own1` of n3) has the id `n3-own1`.
    """
    found: dict[str, FaultView] = {}
    for name, status in statuses.items():
        if status is None:
            continue
        for fault in status.all_faults:
            if fault.rule is None:
                view = _direct_view(name, fault)
            else:
                view = _view(HeldFault(fault.rule, fault.hits), status.now_ms, [])
            before = found.get(view.id)
            earlier = 0 if before is None else before.hits
            hits = view.hits + earlier if view.calls is None else max(view.hits, earlier)
            found[view.id] = msgspec.structs.replace(view, hits=hits)
    return sorted(found.values(), key=lambda fault: (len(fault.id), fault.id))


def heal_direct_faults(cluster: Cluster) -> list[FaultView]:
    """Heal the faults that were set on nodes directly, bypassing the supervisor; return them."""
    statuses = cluster.statuses()
    if direct := [fault for fault in faults_of(statuses) if fault.by == "control"]:
        cluster.ask_all([name for name, one in statuses.items() if one and one.faults], Heal())
    return direct


def _direct_view(name: str, fault: FaultStatus) -> FaultView:
    """Return a fault set directly on this node, by `Isolate` on its control socket."""
    return FaultView(
        id=f"{name}-{fault.id}",
        kind="isolate",
        links=[pair for peer in fault.peers for pair in ((name, peer), (peer, name))],
        groups=[[name]],
        by="control",
        age_ms=0,
        left_ms=fault.left_ms,
        hits=fault.hits,
    )
