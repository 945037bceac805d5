"""The output of `cluster status`: the status of all nodes side by side, and where they disagree.

`observe` queries the cluster; the rest is pure. It turns the facts and their problems into one
document (the contract of `--json`), and that document into text. It judges nothing itself. A value
that a node did not report is null, never a guess.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from zraft import clock
from zraft.advice import Advisor
from zraft.cli.durations import format_ms
from zraft.cli.output import Cell, Output, join_and, plural
from zraft.cli.render.faults import cut_off, fault_document, one_line
from zraft.cli.render.problems import print_problems
from zraft.cli.render.tables import print_fitted
from zraft.cluster.connect.view import survey
from zraft.cluster.faults.faults import faults_of
from zraft.cluster.faults.views import FaultView
from zraft.cluster.health.conditions import backlog
from zraft.cluster.health.failures import (
    returned_warnings,
    strangers_text,
)
from zraft.cluster.health.memory import memory_warnings
from zraft.cluster.health.objects import (
    ObjectState,
    code_warnings,
    database_warnings,
    held_ms,
    long_entry_text,
    nodes_by_build,
    object_states,
)
from zraft.cluster.health.problems.consensus import is_alone
from zraft.cluster.health.problems.evaluate import judge
from zraft.cluster.health.problems.facts import Facts
from zraft.cluster.health.problems.notes import node_note
from zraft.cluster.health.quorum import Electorate, Quorum, Statuses
from zraft.cluster.health.replicas import (
    ClassVersions,
    class_text,
    class_versions,
    compare_settings,
    compare_states,
    levels,
    opinions,
    store_usage,
)
from zraft.cluster.health.silence import last_words
from zraft.cluster.health.stuck import stuck_ms
from zraft.cluster.health.timeouts import timeout_warnings
from zraft.cluster.health.voters import ALONE, spare_text, weak_spot
from zraft.protocol.node import NodeStatus
from zraft.protocol.supervisor import NodeRow

if TYPE_CHECKING:
    from zraft.cluster.control import Cluster

SCHEMA = "zraft.cluster.status/1"
NOTHING = "–"
# Scripts read `-o plain` by position, and NOTE comes last. So add new columns to WIDE_COLUMNS.
COLUMNS = (
    "NODE",
    "ROLE",
    "TERM",
    "COMMIT",
    "APPLIED",
    "LAST",
    "LAG",
    "VOTED",
    "TIMER",
    "CONTACT",
    "UP",
    "PID",
)
WIDE_COLUMNS = ("BOOT", "REV", "HASH", "WAITING")
LEAST_USEFUL_COLUMNS = ("CONTACT", "UP", "TIMER", "APPLIED", "VOTED", "PID", "LAG", "LAST")
ROLE_STYLES = {
    "leader": "bold green",
    "candidate": "bold yellow",
    "pre-candidate": "yellow",
    "down": "red",
    "paused": "yellow",
}
COMPARED = {
    "state": "hash {hash}… equal {where}",
    "nothing": "hash {hash}… {where}; not compared: no other node answers from that index",
    "results": "not compared: the state machine has no digest; results and sessions agree {where}",
}
VERDICT_STYLES = {"ok": "green", "unconfirmed": "bold yellow", "lost": "bold red"}


def observe(cluster: Cluster, timeout_ms: int = 1_000) -> dict[str, Any]:
    """Query every node of a cluster and return the status document."""
    facts = survey(cluster, timeout_ms)
    held = _held_faults(cluster, facts.statuses, facts.rows)
    return status_document(facts, mono_ns=clock.monotonic_ns(), held=held)


def _held_faults(
    cluster: Cluster, statuses: Statuses, rows: Mapping[str, NodeRow]
) -> Sequence[FaultView]:
    """Return the supervisors' faults of disks and clocks, which a silent node cannot report."""
    if all(statuses.values()) or any(row.state == "unknown" for row in rows.values()):
        return []  # do not wait a second time for a silent host
    return [fault for fault in cluster.faults.held() or [] if fault.nodes]


def status_document(
    facts: Facts, *, mono_ns: int, held: Sequence[FaultView] = ()
) -> dict[str, Any]:
    """Return the document. `held` are faults that only the supervisors know."""
    health = judge(facts)
    statuses, answers, leader, quorum = facts.statuses, facts.answers, facts.leader, facts.quorum
    views = {fault.id: fault for fault in (*faults_of(dict(statuses)), *held)}.values()
    faults, groups = [*map(fault_document, views)], opinions(facts.members)
    since_ns = leader.leader_since_mono_ns if leader else None
    voters = facts.newest.voters if facts.newest else []
    return {
        "schema": SCHEMA,
        "ok": bool(answers),
        "cluster": facts.advisor.cluster,
        "status": health.state,
        "problems": msgspec.to_builtins(health.problems),
        "term": leader.term if leader else max((s.term for s in answers), default=None),
        "leader": leader.name if leader else None,
        "leader_since_s": None if since_ns is None else _seconds((mono_ns - since_ns) / 1e6),
        "quorum": _quorum(quorum),
        "contact": _contact(quorum),
        "failure_tolerance": quorum.spare,
        "commit": leader.commit if leader else max((s.commit for s in answers), default=None),
        "agree": len(groups) <= 1,
        "opinions": msgspec.to_builtins(groups),
        "state": msgspec.to_builtins(compare_states(answers)),
        "level": msgspec.to_builtins(levels(answers)),
        "class": msgspec.to_builtins(class_versions(answers)),
        "objects": [state._asdict() for state in object_states(statuses)],
        "held_ms": held_ms(answers),
        "builds": nodes_by_build(answers),
        "store": msgspec.to_builtins(store_usage(answers)),
        "settings": msgspec.to_builtins(compare_settings(answers)),
        "configuration": _configuration(facts.newest),
        "nodes": [_node(name, facts, held) for name in statuses],
        "faults": faults,
        "cut_off": cut_off([*statuses], faults, Electorate.of(facts.newest, statuses)),
        "weak_spot": ALONE if is_alone(facts) else weak_spot(voters, facts.hosts),
        "unchecked": [one._asdict() for one in health.unchecked],
        # `problems` has all of the following. They stay for the scripts that read them.
        "database_warnings": database_warnings(answers),
        "code_warnings": code_warnings(answers, Advisor(facts.advisor.cluster)),
        "key_warnings": [strangers_text(one) for one in answers if one.strangers]
        + returned_warnings(answers),
        "memory_warnings": memory_warnings(statuses, facts.rows),
        "timeout_warnings": timeout_warnings(answers),
        "address_warnings": [*facts.shared_addresses],
    }


def _quorum(quorum: Quorum) -> dict[str, Any]:
    have, is_ok = len(quorum.group), quorum.verdict == "ok"
    return {"have": have, "need": quorum.need, "voters": quorum.voters, "ok": is_ok}


def _contact(quorum: Quorum) -> dict[str, Any]:
    """Return the evidence for the quorum verdict."""
    return {
        "verdict": quorum.verdict,
        "why": quorum.why,
        "answering": quorum.answering,
        "apart": quorum.apart,
    }


def _configuration(newest: NodeStatus | None) -> dict[str, Any] | None:
    """Return the newest known configuration, committed or not; None if there is none."""
    if newest is None or not newest.voters:
        return None
    return {
        "index": newest.config_index,
        "committed": newest.config_committed,
        "voters": newest.voters,
        "outgoing": newest.outgoing,
        "learners": newest.learners,
        "joining": newest.joining,
    }


def _node(name: str, facts: Facts, held: Sequence[FaultView]) -> dict[str, Any]:
    status, row, leader = facts.statuses[name], facts.rows[name], facts.leader
    fields: dict[str, Any] = dict.fromkeys(
        (
            "role term leader voted_for commit applied last_index last_term persisted_index lag "
            "timer_ms last_contact_ms uptime_s incarnation state_hash revision auth_enabled"
        ).split()
    )
    if status is not None:
        lag = None if leader is None else max(0, leader.last_index - status.last_index)
        fields |= {field: getattr(status, field, None) for field in fields}
        fields |= {"uptime_s": _seconds(status.uptime_ms), "lag": lag}
    long_entry = status.running_entry if status and long_entry_text(status) else None
    return {
        "name": name,
        "up": status is not None,
        "pid": status.pid if status else row.pid,
        **fields,
        "state": "running" if status else row.state,
        "desired": row.desired,
        "restarts": row.restarts,
        "backlog": backlog(status) if status else None,
        "stuck_ms": stuck_ms(status, leader) if status else None,
        "running_entry": msgspec.to_builtins(long_entry) if long_entry else None,
        "lost_file": (status.lost_file or None) if status else None,
        "start_warning": row.start_warning or None,
        "note": node_note(name, facts, _slow_disk_note(name, held)),
        "progress": row.progress or None,
        "disk_free_bytes": row.disk_free_bytes,
        "disk_full": row.disk_is_full,
        "memory": msgspec.to_builtins(row.memory),
        "etcd": msgspec.to_builtins(row.etcd),
        "last_exit": None if status else msgspec.to_builtins(row.last_exit),
        "member_id": status.member_id if status else None,
        "removed": status.removed if status else None,
        "version": status.version if status else None,
        "waiting": status.waiting if status else None,
        "parked": status.parked if status else None,
        "peers": msgspec.to_builtins(status.peers) if status else [],
        "counters": status.counters if status else {},
        "member": facts.kind_of(name),
        "host": facts.hosts.get(name),
    }


def _slow_disk_note(name: str, faults: Sequence[FaultView]) -> str:
    ids = [fault.id for fault in faults if fault.kind == "disk-slow" and name in fault.nodes]
    return f"; its disk is slow (fault {', '.join(ids)})" if ids else ""


def _seconds(value_ms: float) -> float:
    return round(value_ms / 1000, 1)


# ---------------------------------------------------------------------------------------- text


def headline(document: Mapping[str, Any], out: Output) -> str:
    """Return the first line: everything at a glance."""
    quorum = document["quorum"]
    have = f"quorum {quorum['have']}/{quorum['voters']}"
    verdict = document["contact"]["verdict"]
    ok = out.paint(verdict.upper(), VERDICT_STYLES[verdict])
    leader = document["leader"]
    since = document["leader_since_s"]
    parts = [document["cluster"], plural(len(document["nodes"]), "node")]
    if document["status"] == "stopped":
        return " · ".join([*parts, out.paint("stopped", "bold red")])
    parts.append(f"term {_text(document['term'])}")
    if leader is None:
        parts.append(out.paint("no leader", "bold red"))
    else:
        known = "" if since is None else f" (since {format_ms(since * 1000)})"
        parts.append(f"leader {out.paint(leader, 'bold green')}{known}")
    parts += [f"{have} {ok}", f"commit {_text(document['commit'])}"]
    change = change_text(document["configuration"], has_leader=document["leader"] is not None)
    if change:
        parts.append(out.paint(change, "yellow"))
    if document["faults"]:
        parts.append(out.paint(f"{plural(len(document['faults']), 'fault')} active", "yellow"))
    return " · ".join(parts)


def change_text(configuration: Mapping[str, Any] | None, *, has_leader: bool) -> str:
    """Return what is unfinished about the membership; empty if nothing is."""
    if configuration is None:
        return ""
    if configuration["outgoing"]:
        old, new = ",".join(configuration["outgoing"]), ",".join(configuration["voters"])
        return f"voters {old} → {new}"
    if configuration["joining"]:
        return f"{join_and(configuration['joining'])} catching up"
    # After a restart, only a leader can tell a node what is committed.
    return "membership changing" if has_leader and not configuration["committed"] else ""


def print_status(document: Mapping[str, Any], out: Output) -> None:
    """Print the headline, the table, further facts, and the problems."""
    if out.mode != "plain":
        out.paragraph(headline(document, out))
    print_nodes(document["nodes"], out)
    if out.mode == "plain":
        return
    say = partial(out.paragraph, indent=8)
    if not document["agree"]:
        say(out.paint("DISAGREE", "bold red") + " " + disagreement(document))
    if document["quorum"]["ok"]:
        say(f"voters  {spare_text(document['failure_tolerance'])}")
    for one in document["unchecked"]:
        say(f"skipped {one['check']} of {join_and(one['nodes'])}: {one['why']} (not checked)")
    for fault in document["faults"]:
        say(f"faults  {one_line(fault)}")
    for node in document["nodes"]:
        if node["etcd"]:
            say(gateway_text(node["name"], node["etcd"]))
    if (text := state_text(document["state"])) is not None:
        say(text if document["state"]["equal"] else out.paint(text, "bold red"))
    if document["class"] is not None:
        say(f"class   {class_text(ClassVersions(**document['class']))}")
    for state in document["objects"]:
        say(f"object  {ObjectState(**state).text}")
    print_problems(document["problems"], out)

    for node in document["nodes"]:
        _print_stderr(node, out)


def gateway_text(name: str, gateway: Mapping[str, Any]) -> str:
    """Return the line about a node's etcd gateway."""
    facts = [gateway["state"]]
    if gateway["pid"]:
        facts.append(f"pid {gateway['pid']}")
    if gateway["restarts"]:
        facts.append(plural(gateway["restarts"], "restart"))
    if gateway["message"]:
        facts.append(gateway["message"].splitlines()[0])
    return f"etcd    {name} {gateway['url']} {', '.join(facts)}"


def print_nodes(nodes: Sequence[Mapping[str, Any]], out: Output) -> None:
    """Print the table of nodes; `-o wide` has more columns."""
    noted = any(node["note"] for node in nodes) or out.mode == "plain"
    wide = out.mode == "wide"
    by_host = out.mode != "plain" and len({node["host"] for node in nodes}) > 1
    columns = [*COLUMNS, *(WIDE_COLUMNS if wide else ()), *(["NOTE"] if noted else [])]
    if by_host:
        columns.insert(1, "HOST")
    rows: list[list[Cell]] = []
    for node in nodes:
        row = _row(node)
        if wide:
            row += _wide_row(node)
        if noted:
            row.append(node["note"])
        if by_host:
            row.insert(1, _text(node["host"]))
        rows.append(row)
    print_fitted(out, columns, rows, drop=LEAST_USEFUL_COLUMNS, wrap="NOTE")


def _row(node: Mapping[str, Any]) -> list[Cell]:
    silent = {"paused": "paused", "unknown": "?"}
    role = node["role"] or silent.get(node["state"], "down")
    leads = role == "leader"
    if role == "follower" and node["member"] not in {"voter", None}:
        role = node["member"]
        if role == "none":  # it left, or it is new and not in the log yet
            role = "removed" if node["removed"] else "no member"
    return [
        node["name"],
        (role, ROLE_STYLES.get(role, "")),
        _text(node["term"]),
        _text(node["commit"]),
        _text(node["applied"]),
        _text(node["last_index"]),
        NOTHING if leads else _text(node["lag"]),
        _text(node["voted_for"]),
        _time(node["timer_ms"]),
        _time(node["last_contact_ms"]),
        NOTHING if node["uptime_s"] is None else format_ms(node["uptime_s"] * 1000),
        _text(node["pid"]),
    ]


def _wide_row(node: Mapping[str, Any]) -> list[Cell]:
    return [
        _text(node["incarnation"]),
        _text(node["revision"]),
        _text(node["state_hash"]),
        _text(node["waiting"]),
    ]


def _text(value: object) -> str:
    return NOTHING if value is None or value == "" else str(value)


def _time(value_ms: int | None) -> str:
    return NOTHING if value_ms is None else format_ms(value_ms)


def disagreement(document: Mapping[str, Any]) -> str:
    """Return the leader that each group follows, smallest group first, and the cut-off nodes."""
    parts = []
    for opinion in reversed(document["opinions"]):
        names = opinion["nodes"]
        verb = "thinks" if len(names) == 1 else "think"
        who = f"leader={opinion['leader']}" if opinion["leader"] else "there is no leader"
        parts.append(f"{','.join(names)} {verb} {who} (term {opinion['term']})")
    cut = document["cut_off"]
    verb = "is" if len(cut) == 1 else "are"
    tail = f"  ← {join_and(cut)} {verb} cut off" if cut else ""
    return "; ".join(parts) + tail


def state_text(state: Mapping[str, Any]) -> str | None:
    """Return a sentence about the hashes of the state machines; None if there are none."""
    hashes: Mapping[str, str] = state["hashes"]
    if not hashes:
        return None
    if state["equal"]:
        where = f"on {' '.join(hashes)} at index {state['index']}"
        return "state   " + COMPARED[state["compared"]].format(hash=state["hash"][:8], where=where)
    differing = " · ".join(f"{name} {value[:8]}…" for name, value in hashes.items())
    return f"state   DIFFERENT at index {state['index']}: {differing}"


def out_of_memory(document: Mapping[str, Any]) -> list[str]:
    """Return the nodes that are down for lack of memory."""
    exits = {node["name"]: node["last_exit"] for node in document["nodes"]}
    return [name for name, last in exits.items() if last and last["out_of_memory"]]


def _print_stderr(node: Mapping[str, Any], out: Output) -> None:
    """Print what a crashed node's stderr ends with: an exception, or an error and its advice."""
    last = node["last_exit"]
    if last is None or last["expected"] or last["is_superseded"]:
        return
    for line in last_words(last["stderr_tail"]):
        out.line(f"{node['name']:<7} {out.paint(line, 'dim')}")
