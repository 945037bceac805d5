"""The checks of processes, disks, memory, clocks and certificates.

What a host's nodes share, such as its disk, gives one finding for all of them.
"""

from collections.abc import Iterator
from datetime import UTC, datetime

from zraft.advice import Text, joined, suggest
from zraft.cluster.checks.gateways import INSECURE, PLAIN_PASSWORDS
from zraft.cluster.health.disks import DISK_ERRORS
from zraft.cluster.health.failures import (
    edit_advice,
    has_changed_results,
    lost_data_advice,
    lost_file_text,
    needs_restart,
)
from zraft.cluster.health.memory import (
    find_shortage,
    is_nearly_full,
    largest_quota_bytes,
    more_memory_advice,
)
from zraft.cluster.health.problems.consensus import is_alive
from zraft.cluster.health.problems.facts import Facts, Finding
from zraft.cluster.health.quorum import Electorate, can_start_again, has_lost_state
from zraft.cluster.health.silence import ago_text, how_it_ended, last_error
from zraft.errors import EXIT_DATA
from zraft.inputs.units import format_ms, rounded_size
from zraft.protocol.supervisor import NodeRow
from zraft.text import join_and

MANY_CRASHES = 3
RECOVERY_MS = 10_000  # what is still wrong this long after a crash has a cause of its own
FILLING_PERCENT = 85
MANY_SLOW_SYNCS = 3
STALLED_MS = 15_000
MAX_CLOCK_OFFSET_US = 1_000_000
MAX_RENEWAL_S = 30 * 86_400


def _silent_nodes(facts: Facts) -> Iterator[Finding]:
    dead = [name for name in facts.silent if not is_alive(name, facts)]
    hung = [name for name in dead if _diagnose(facts.rows[name], facts) == ("node-hung", "")]
    if not Electorate.newest(facts.statuses).is_quorum(hung):
        hung = []
    if hung:  # all nodes run the same entries
        advice: Text = (
            suggest("node restart", ",".join(hung))
            + "; if they hang again, a command may never return: follow"
            " docs/build/deploying-code.md#fatal-entries"
        )
        text = f"{join_and(hung)}: running, but none answers"
        yield Finding("node-hung", hung, text, advice=advice)
    for name in sorted({*facts.silent} - {*dead}):
        text = f"{name} does not answer at {facts.address(name, 'ctl')}, but is alive"
        yield Finding("node-unreachable", [name], text)
    dead = [name for name in dead if name not in hung]
    groups = [*facts.by_host(lambda row: row.name in dead and row.state == "unknown")]
    groups += [([name], facts.rows[name]) for name in dead if facts.rows[name].state != "unknown"]
    for names, row in groups:
        code, advice = _diagnose(row, facts)
        has_vote = any(facts.kind_of(name) in {"voter", "leaving", None} for name in names)
        if not has_vote and code in {"host-silent", "node-down", "node-hung"}:
            code = "learner-down"  # the alert of those three knows only voters
        text = f"{join_and(names)}: {facts.why_silent(row.name)}"
        if row.state == "fatal":
            text += last_error(row.current_exit, facts.wall_ms)
        yield Finding(code, names, text, advice=advice)


def _silent_host_advice(name: str, facts: Facts) -> Text:
    """Return how to tell the likely causes apart; nothing if the table's advice does."""
    host = facts.hosts.get(name, "its host")
    match facts.silences.get(name):
        case "listens":
            return (
                f"on {host}: look for a stalled disk (state D in ps, dmesg), and for a lack of CPU"
                " or memory (top); if its status is fine there, check the MTU, and that it still"
                " lists this host"
            )
        case "refuses":
            return suggest("cluster up", on=host) + "; if it runs there, check the firewall"
        case "unresolved":
            return f"start that host, or correct its name's record; getent hosts {host}"
        case _:
            return ""


def _diagnose(row: NodeRow, facts: Facts) -> tuple[str, Text]:
    """Return the code for a silent node, and any better advice than that of the table."""
    name, last = row.name, row.current_exit
    if not row.is_asked:
        return "node-down", (
            "on a host of the cluster, "
            + suggest("cluster status")
            + " shows why, and whether the nodes refuse this machine's key"
        )
    if row.state == "unknown":
        return "host-silent", _silent_host_advice(name, facts)
    if row.state == "paused":
        code = "node-stopped" if row.desired == "paused" else "node-hung"
        return code, suggest("node resume", name)
    if row.state == "foreign":
        return "node-down", f"stop process {row.pid}, then " + suggest("node start", name)
    if row.desired == "down" and (row.restart or last is None or last.expected):
        return "node-stopped", ""
    if row.progress or row.state in {"starting", "stopping"}:
        return "node-starting", ""
    if row.state == "running":
        return "node-hung", ""
    if last is not None and last.code == EXIT_DATA:
        return "node-down", joined("; ", lost_data_advice(name, facts.statuses))
    if has_changed_results(last):
        return "node-down", edit_advice(has_leader=facts.leader is not None)
    return "node-down", ""


def _supervisors(facts: Facts) -> Iterator[Finding]:
    def lacks_one(row: NodeRow) -> bool:
        if row.name in facts.unsupervised:  # a supervisor exits once it has nothing to do
            return row.desired != "down" and row.state != "fatal"
        return row.state == "unknown" and row.is_asked and row.name not in facts.silent

    for names, row in facts.by_host(lacks_one):
        why = row.message
        if row.name in facts.unsupervised:
            pid = facts.supervisor_pid
            why = f"the supervisor (pid {pid}) does not answer" if pid else "no supervisor runs"
        yield Finding("supervisor-down", names, f"{why}, so nothing restarts {join_and(names)}")
    for names, row in facts.by_host(lambda row: row.start_warning):
        yield Finding("classes-missing", names, f"{join_and(names)} {row.start_warning}")


def _crashes(facts: Facts) -> Iterator[Finding]:
    for name, row in facts.rows.items():
        last, is_up = row.last_exit, name not in facts.silent
        if last is not None and last.out_of_memory and (row.restarts or not is_up):
            ago = ago_text(last, facts.wall_ms)
            text = f"{name} ran out of memory{ago}{', and was restarted' if is_up else ''}"
            yield Finding(
                "out-of-memory",
                [name],
                text,
                advice=more_memory_advice(),
                explains="" if row.current_exit else "node-crashing",
                stops=facts.on_host_of(name),
            )
        if row.desired == "up" and (row.recent_crashes or 0) >= MANY_CRASHES:
            given_up = ", and was given up" if row.state == "fatal" else ""
            text = f"{name} has crashed {row.recent_crashes} times within an hour{given_up}"
            status = facts.statuses[name]
            yield Finding(
                "node-crashing",
                [name],
                f"{text}; last: {how_it_ended(last, facts.wall_ms)}",
                advice=_diagnose(row, facts)[1] if given_up else "",
                explains="many-elections" if status and status.uptime_ms > RECOVERY_MS else "",
            )
        elif last is not None and last.may_restart and row.recent_crashes:
            text = f"{name} has crashed on a bug in zraft: {how_it_ended(last, facts.wall_ms)}"
            yield Finding("node-bug", [name], text)


def _space(facts: Facts) -> Iterator[Finding]:
    def disk_of(names: list[str]) -> str:
        return f"the disk of {join_and(names)}"

    def free(row: NodeRow) -> str:
        return f"{rounded_size(row.disk_free_bytes or 0)} free"

    for names, row in facts.by_host(lambda row: row.disk_is_full):
        why = DISK_ERRORS.get(row.disk_error) or free(row)
        yield Finding("disk-full", names, f"{disk_of(names)} is full ({why})")
    for names, row in facts.by_host(lambda row: (row.disk_used_percent or 0) >= FILLING_PERCENT):
        text = f"{disk_of(names)} is {row.disk_used_percent} % full ({free(row)})"
        yield Finding("disk-filling", names, text)
    for names, row in facts.by_host(lambda row: (row.inodes_used_percent or 0) >= FILLING_PERCENT):
        text = f"{disk_of(names)} has used {row.inodes_used_percent} % of its inodes"
        yield Finding("disk-filling", names, text)


def _writes(facts: Facts) -> Iterator[Finding]:
    for names, row in facts.by_host(lambda row: row.disk_error and not row.disk_is_full):
        why = DISK_ERRORS.get(row.disk_error, row.disk_error)
        text = f"the disk of {join_and(names)} cannot be written: {why}"
        yield Finding("disk-unwritable", names, text)
    for names, row in facts.by_host(lambda row: row.disk_wait_ms >= STALLED_MS):
        waited = format_ms(row.disk_wait_ms)
        text = f"a write to the disk of {join_and(names)} has not returned for {waited}"
        yield Finding("disk-stalled", names, text)


def _files(facts: Facts) -> Iterator[Finding]:
    advice: Text
    whole = [one.name for one in facts.answers if can_start_again(one)]
    electorate = Electorate.newest(facts.statuses)
    has_copies = electorate.is_quorum(whole)
    target = "up" if facts.silent else "all"  # `all` fails at the first node that is down
    rescue = "stop no node before you have saved their state: " + suggest("snapshot take", target)
    if electorate.is_quorum([*whole, *facts.silent]):
        rescue += f"; then bring back {join_and(electorate.voting(facts.silent))}"
    slow_disks = {}
    for status in facts.answers:
        name, recent = status.name, status.recent
        if status.lost_file:
            stops = [name]
            if needs_restart(status):
                advice = suggest("node restart", name)
            elif has_lost_state(status) and (has_copies or name in whole):
                advice, stops = suggest("snapshot take", name), []
            elif not has_copies:  # memory has the last copy
                advice, stops = rescue, []
            elif facts.rows[name].state == "unknown" and facts.rows[name].is_asked:
                advice = (  # the usual commands go through that supervisor
                    "its supervisor must answer first; if that host's whole directory is"
                    " deleted, run "
                    + suggest("cluster down --here")
                    + f" there, and join again with --replace {name}"
                )
            else:
                advice = ""
            text = f"{name} runs, but {lost_file_text(status)}"
            yield Finding("file-lost", [name], text, advice=advice, stops=stops)
        if status.snapshot_failure:
            text = f"{name} cannot take a snapshot: {status.snapshot_failure}"
            yield Finding("snapshot-failing", [name], text)
        slow, syncs = recent.get("storage.slow_syncs", 0), recent.get("storage.syncs", 0)
        if slow >= MANY_SLOW_SYNCS and 100 * slow > syncs:
            slow_disks[name] = f"{slow} of its last {syncs} syncs took longer than a heartbeat"
    for names, row in facts.by_host(lambda row: row.name in slow_disks):
        yield Finding(
            "disk-slow", names, f"the disk of {join_and(names)} is slow: {slow_disks[row.name]}"
        )


def _memory(facts: Facts) -> Iterator[Finding]:
    quota = largest_quota_bytes(facts.statuses)
    short: dict[str, dict[str, tuple[int, tuple[str, str]]]] = {}
    for name, status in facts.statuses.items():
        memory = facts.rows[name].memory
        if status and memory and (found := find_shortage(memory, quota, status.store_bytes)):
            is_low = is_nearly_full(memory, quota, status.store_bytes)
            short.setdefault("memory-low" if is_low else "quota-too-large", {})[name] = (
                memory.room_bytes,
                found,
            )
    for code, nodes in short.items():  # all hold the same data, so the worst one speaks for them
        text, advice = min(nodes.values())[1]
        yield Finding(code, [*nodes], f"{join_and([*nodes])}: {text}", advice=advice)


def _clocks(facts: Facts) -> Iterator[Finding]:
    """Compare each clock with the median, as measured by the node that reaches the most."""
    views = [
        {one.name: 0}
        | {
            peer.name: peer.clock_ahead_us
            for peer in one.peers
            if peer.connected and peer.clock_ahead_us is not None
            if (peer.round_trip_us or 0) < MAX_CLOCK_OFFSET_US  # half of it is the error
        }
        for one in facts.answers
    ]
    ahead_us = max(views, key=len, default={"": 0})
    median_us = sorted(ahead_us.values())[(len(ahead_us) - 1) // 2]
    off_us = {name: value - median_us for name, value in ahead_us.items()}
    for names, row in facts.by_host(lambda row: abs(off_us.get(row.name, 0)) > MAX_CLOCK_OFFSET_US):
        off_ms = round(off_us[row.name] / 1000, -2)
        how = f"{format_ms(abs(off_ms))} {'ahead of' if off_ms > 0 else 'behind'}"
        yield Finding("clock-off", names, f"the clock of {join_and(names)} is {how} the others")


def _gateways(facts: Facts) -> Iterator[Finding]:
    gateways = {name: row.etcd for name, row in facts.rows.items() if row.etcd is not None}
    for name, gateway in gateways.items():
        which = f"the etcd gateway of {name} ({gateway.url})"
        if name in facts.silent:  # it shares its node's fate
            continue
        if gateway.state != "running":
            why = gateway.message.partition("\n")[0] or gateway.state
            is_new = gateway.state == "starting" and not gateway.message
            advice = (
                "wait until it has started: " + suggest("cluster status --watch") if is_new else ""
            )
            yield Finding("gateway-down", [name], f"{which} does not serve: {why}", advice=advice)
        elif gateway.is_hung:
            yield Finding("gateway-hung", [name], f"{which} runs, but serves no connection")
        elif gateway.handshake_error:
            text = f"all TLS handshakes with {which} fail; the last: {gateway.handshake_error}"
            yield Finding("handshakes-failing", [name], text)
        elif gateway.recent_crashes >= MANY_CRASHES:
            text = f"{which} has crashed {gateway.recent_crashes} times within an hour"
            yield Finding("gateway-crashing", [name], text)
    if any(status.auth_enabled for status in facts.answers):
        if plain := [name for name, one in gateways.items() if one.url.startswith("http:")]:
            yield Finding("etcd-insecure", plain, PLAIN_PASSWORDS)
    elif insecure := [name for name, one in gateways.items() if one.insecure]:
        yield Finding("etcd-insecure", insecure, f"{join_and(insecure)} {INSECURE}")


def _tls(facts: Facts) -> Iterator[Finding]:
    for names, row in facts.by_host(lambda row: row.etcd):
        assert row.etcd is not None, "chosen for it"
        # An expired CA may be out of use, so it is only among the warnings.
        others = [one for one in row.etcd.other_authorities if one.until_s * 1000 >= facts.wall_ms]
        expired = []
        for one in dict.fromkeys([*row.etcd.certificates, *others]):
            left_s = one.until_s - facts.wall_ms // 1000
            if left_s < 0:
                end = f"{datetime.fromtimestamp(one.until_s, UTC):%Y-%m-%d %H:%M} UTC"
                expired.append(f"{one.what} expired on {end}")
                yield Finding("certificate-expired", names, expired[-1])
            elif left_s < min((one.until_s - one.from_s) // 10, MAX_RENEWAL_S):
                text = f"{one.what} expires in {format_ms(left_s * 1000)}"
                yield Finding("certificate-expiring", names, text)
        for text in row.etcd.tls_warnings:
            if text not in expired:  # any other fault may be why a renewal has no effect
                yield Finding("tls-files", names, text)


CHECKS = (
    _silent_nodes,
    _supervisors,
    _crashes,
    _space,
    _writes,
    _files,
    _memory,
    _clocks,
    _gateways,
    _tls,
)
