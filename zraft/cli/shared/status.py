"""Gets the `Status` of a cluster, and prints it. Nothing here decides what is a problem."""

from collections.abc import Iterator, Sequence

from zraft.advice import Advice, Command, Text, parts_of
from zraft.cli.durations import format_ms
from zraft.cli.output import Cell, Output, join_and, plural
from zraft.cli.shared.tables import print_fitted
from zraft.cluster.checks.gateways import gateway_warnings
from zraft.cluster.connect.view import survey
from zraft.cluster.faults.descriptions import cut_off, one_line, summary_of
from zraft.cluster.faults.faults import faults_of
from zraft.cluster.health.problems.codes import Problem
from zraft.cluster.health.quorum import Electorate
from zraft.cluster.health.silence import last_words
from zraft.cluster.health.status import NodeSummary, Status, status_of
from zraft.cluster.health.voters import spare_text
lazy from zraft.cluster.control import Cluster
lazy from zraft.cluster.faults.views import FaultView
lazy from zraft.cluster.health.problems.facts import Facts

NOTHING = "–"
# Scripts read `-o plain` by position, and NOTE comes last. So a new column must be a wide one.
WIDE_COLUMNS = ("BOOT", "REV", "HASH", "WAITING")
LEAST_USEFUL_COLUMNS = ("CONTACT", "UP", "TIMER", "APPLIED", "VOTED", "PID", "LAG", "LAST")
ROLE_STYLES = {
    "leader": "bold green",
    "candidate": "bold yellow",
    "pre-candidate": "yellow",
    "down": "red",
    "paused": "yellow",
}
VERDICT_STYLES = {"ok": "green", "unconfirmed": "bold yellow", "lost": "bold red"}
SEVERITY_STYLES = {"critical": "bold red", "warning": "yellow", "note": "dim"}
COMPARED = {
    "state": "hash {hash}… equal {where}",
    "nothing": "hash {hash}… {where}; not compared: no other node answers from that index",
    "results": "not compared: the state machine has no digest; results and sessions agree {where}",
}
IN_THE_TABLE = {"node-stopped", "node-starting"}  # their texts are the notes of their nodes
SAFE_FOR_SEVERAL = "node start|node resume|logs tail"


def observe(cluster: Cluster, timeout_ms: int = 1_000) -> Status:
    """Query every node of a cluster, and return its status."""
    facts = survey(cluster, timeout_ms)
    # A silent node cannot report the faults of its disk. But do not wait again for a silent host.
    asks = facts.silent and all(row.state != "unknown" for row in facts.rows.values())
    held = [fault for fault in cluster.faults.held() or [] if fault.nodes] if asks else []
    status = status_with_faults(facts, held)
    status.tls_warnings = gateway_warnings(cluster.file)
    return status


def status_with_faults(facts: Facts, held: Sequence[FaultView] = ()) -> Status:
    """Return the status, with the nodes' faults and those that only the supervisors know."""
    status, statuses = status_of(facts), dict(facts.statuses)
    views = {fault.id: fault for fault in (*faults_of(statuses), *held)}
    status.faults = [*map(summary_of, views.values())]
    status.cut_off = cut_off([*statuses], status.faults, Electorate.of(facts.newest, statuses))
    return status


def print_status(status: Status, out: Output) -> None:
    """Print the headline, the table, further facts, and the problems."""
    if out.mode == "plain":
        print_nodes(status.nodes, out)
        return
    out.paragraph(headline(status, out))
    print_nodes(status.nodes, out)
    for line in _further_facts(status, out):
        out.paragraph(line, indent=8)
    _print_problems(status.problems, out)
    for node in status.nodes:
        if (last := node.last_exit) and not (last.expected or last.is_superseded):
            for line in last_words(last.stderr_tail):
                out.line(f"{node.name:<7} {out.paint(line, 'dim')}")


def headline(status: Status, out: Output) -> str:
    """Return the first line: everything at a glance."""
    parts = [status.cluster, plural(len(status.nodes), "node")]
    if status.status == "stopped":
        return " · ".join([*parts, out.paint("stopped", "bold red")])
    parts.append(f"term {_text(status.term)}")
    if status.leader is None:
        parts.append(out.paint("no leader", "bold red"))
    else:
        since_s = status.leader_since_s
        since = "" if since_s is None else f" (since {format_ms(since_s * 1000)})"
        parts.append(f"leader {out.paint(status.leader, 'bold green')}{since}")
    verdict = out.paint(status.contact.verdict.upper(), VERDICT_STYLES[status.contact.verdict])
    parts.append(f"quorum {status.quorum.have}/{status.quorum.voters} {verdict}")
    parts.append(f"commit {_text(status.commit)}")
    if change := _unfinished_change(status):
        parts.append(out.paint(change, "yellow"))
    if status.faults:
        parts.append(out.paint(f"{plural(len(status.faults), 'fault')} active", "yellow"))
    return " · ".join(parts)


def _unfinished_change(status: Status) -> str:
    if (members := status.configuration) is None:
        return ""
    if members.outgoing:
        return f"voters {','.join(members.outgoing)} → {','.join(members.voters)}"
    if members.joining:
        return f"{join_and(members.joining)} catching up"
    # After a restart, only a leader can tell a node what is committed.
    return "membership changing" if status.leader and not members.committed else ""


def print_nodes(nodes: Sequence[NodeSummary], out: Output) -> None:
    """Print the table of nodes."""
    rows = [_cells(node) for node in nodes]
    hidden = [] if out.mode == "wide" else [*WIDE_COLUMNS]
    if out.mode == "plain" or len({node.host for node in nodes}) <= 1:
        hidden.append("HOST")
    if out.mode != "plain" and not any(node.note for node in nodes):
        hidden.append("NOTE")
    columns = [name for row in rows[:1] for name in row if name not in hidden]
    cells = [[row[name] for name in columns] for row in rows]
    print_fitted(out, columns, cells, drop=LEAST_USEFUL_COLUMNS, wrap="NOTE")


def _cells(node: NodeSummary) -> dict[str, Cell]:
    role = node.role or {"paused": "paused", "unknown": "?"}.get(node.state, "down")
    if role == "follower" and node.member == "none":  # it left, or it is not in the log yet
        role = "removed" if node.removed else "no member"
    elif role == "follower" and node.member and node.member != "voter":
        role = node.member
    return {
        "NODE": node.name,
        "HOST": _text(node.host),
        "ROLE": (role, ROLE_STYLES.get(role, "")),
        "TERM": _text(node.term),
        "COMMIT": _text(node.commit),
        "APPLIED": _text(node.applied),
        "LAST": _text(node.last_index),
        "LAG": NOTHING if role == "leader" else _text(node.lag),
        "VOTED": _text(node.voted_for),
        "TIMER": _time(node.timer_ms),
        "CONTACT": _time(node.last_contact_ms),
        "UP": NOTHING if node.uptime_s is None else format_ms(node.uptime_s * 1000),
        "PID": _text(node.pid),
        "BOOT": _text(node.incarnation),
        "REV": _text(node.revision),
        "HASH": _text(node.state_hash),
        "WAITING": _text(node.waiting),
        "NOTE": node.note,
    }


def _text(value: object) -> str:
    return NOTHING if value is None or value == "" else str(value)


def _time(value_ms: int | None) -> str:
    return NOTHING if value_ms is None else format_ms(value_ms)


def _further_facts(status: Status, out: Output) -> Iterator[str]:
    if not status.agree:
        yield f"{out.paint('DISAGREE', 'bold red')} {_disagreement(status)}"
    if status.quorum.ok:
        yield f"voters  {spare_text(status.failure_tolerance)}"
    for one in status.unchecked:
        yield f"skipped {one.check} of {join_and(one.nodes)}: {one.why} (not checked)"
    yield from (f"faults  {one_line(fault)}" for fault in status.faults)
    for node in status.nodes:
        if gateway := node.etcd:
            facts = [gateway.state, *([f"pid {gateway.pid}"] if gateway.pid else [])]
            if gateway.restarts:
                facts.append(plural(gateway.restarts, "restart"))
            facts += gateway.message.splitlines()[:1]
            yield f"etcd    {node.name} {gateway.url} {', '.join(facts)}"
    state = status.state
    if state.hash:
        where = f"on {' '.join(state.hashes)} at index {state.index}"
        yield "state   " + COMPARED[state.compared].format(hash=state.hash[:8], where=where)
    elif not state.equal:
        hashes = " · ".join(f"{name} {value[:8]}…" for name, value in state.hashes.items())
        yield out.paint(f"state   DIFFERENT at index {state.index}: {hashes}", "bold red")
    if status.store.max_bytes:
        yield f"store   {status.store.text}"
    if status.class_ is not None:
        yield f"class   {status.class_.text}"
    yield from (f"object  {one.text}" for one in status.objects)


def _disagreement(status: Status) -> str:
    """Return the leader that each group follows, smallest group first, and the cut-off nodes."""
    parts = []
    for opinion in reversed(status.opinions):
        verb = "thinks" if len(opinion.nodes) == 1 else "think"
        who = f"leader={opinion.leader}" if opinion.leader else "there is no leader"
        parts.append(f"{','.join(opinion.nodes)} {verb} {who} (term {opinion.term})")
    cut = status.cut_off
    tail = f"  ← {join_and(cut)} {'is' if len(cut) == 1 else 'are'} cut off" if cut else ""
    return "; ".join(parts) + tail


def _print_problems(problems: Sequence[Problem[Text]], out: Output) -> None:
    """Print each problem with its advice. A terminal joins those that one advice serves."""
    if not out.is_terminal:
        for one in problems:
            out.line(f"{one.severity} {one.code}: {one.text}")
            out.line("        try: " + one.advice)
        return
    groups: dict[tuple[str, Advice], list[Problem[Text]]] = {}
    for one in problems:
        groups.setdefault((one.code, _advice_about([], one)), []).append(one)
    for first, *others in groups.values():
        nodes = [name for one in (first, *others) for name in one.nodes]
        label = out.paint(f"{first.severity:<7} {first.code}", SEVERITY_STYLES[first.severity])
        if others and first.code in IN_THE_TABLE:
            out.paragraph(f"{label}: {join_and(nodes)}", indent=8)
        else:
            out.paragraph(f"{label}: {first.text}", indent=8)
            for one in others:
                out.paragraph(f"        {one.text}", indent=8)
        out.paragraph("        try: " + _advice_about(nodes, first), indent=13)


def _advice_about(nodes: Sequence[str], problem: Problem[Text]) -> Advice:
    """Return a problem's advice, with these nodes for its one node where that is safe."""

    def widened(part: str | Command) -> str | Command:
        if isinstance(part, str) or len(problem.nodes) != 1 or part.argv[2:3] != (*problem.nodes,):
            return part
        argv = (*part.argv[:2], *nodes, *part.argv[3:])
        return part._replace(argv=argv) if part.is_one_of(SAFE_FOR_SEVERAL) else part

    return Advice(*map(widened, parts_of(problem.advice)))
