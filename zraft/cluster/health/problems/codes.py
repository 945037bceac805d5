"""The table of all problems. A released code keeps its name, because alerts and scripts use it."""

from collections.abc import Sequence
from functools import partial
from typing import Literal, NamedTuple, cast

import msgspec

from zraft.advice import Advice, Advisor, Text, parts_of, suggest
from zraft.protocol.node import DIVERGENCE_CAUSES

Severity = Literal["critical", "warning", "note"]
State = Literal["stopped", "no_quorum", "degraded", "ok"]


class Problem[AdviceT: Text](msgspec.Struct, frozen=True, kw_only=True):
    """Something that is wrong with a cluster; or, as a note, that an operator has chosen or begun.

    `code` is stable, and `zraft explain CODE` describes it. The `subject` is `cluster`, nodes such
    as `n1,n2`, or a link such as `n1:n2`. The wording of `text` and `advice` may change.
    """

    code: str
    severity: Severity
    subject: str
    nodes: list[str]
    text: str
    advice: AdviceT

    def rendered(self, advisor: Advisor) -> Problem[str]:
        """Return it with advice that can be pasted into a shell."""
        advice = advisor.render(self.advice)
        return cast("Problem[str]", msgspec.structs.replace(self, advice=advice))


class Kind(NamedTuple):
    """What all problems with one code share."""

    severity: Severity
    meaning: str
    advice: Text  # {nodes} are those of the problem, {node} is the first, and {host} is its host
    explains: str = ""  # the codes of its effects, which are left out if they are about its nodes
    alert: str = ""  # those that fire for it instead of the alert of its severity
    stops: bool = False  # its advice stops its nodes; if it has none, each node in turn
    # Exit codes follow from these two. Scripts rely on them, so a new row sets neither to worse.
    state: State = "ok"
    doctor: Literal["ok", "warn", "error"] = "warn"

    def advice_for(self, nodes: Sequence[str] = ("NODE",), host: str = "its host") -> Advice:
        """Return the advice about some nodes, of which the first is on `host`."""
        on = host and f"on {host}: "
        values = {"nodes": ",".join(nodes), "node": min(nodes, default=""), "host": host, "on": on}

        def fill(text: str) -> str:
            return text.format_map(values)

        return Advice(
            *(
                fill(part)
                if isinstance(part, str)
                else part._replace(argv=(*map(fill, part.argv),), host=fill(part.host))
                for part in parts_of(self.advice)
            )
        )


_critical = partial(Kind, "critical")
_warning = partial(Kind, "warning")
_note = partial(Kind, "note")
_FREE_THE_STORE = (
    suggest("kv delete --prefix PREFIX")
    + ", or revoke leases, or raise store.max_bytes; for the sizes of SQLite databases: "
    + suggest("sqlite list")
)

CODES = {
    # The quorum and the network
    "cluster-stopped": _note(
        "No node of the cluster runs.",
        suggest("cluster up"),
        state="stopped",
        explains="node-stopped",
    ),
    "no-quorum": _critical(
        "No leader is in contact with a majority of the voters, so the cluster takes no writes.",
        "bring back the nodes or links that the other problems name; "
        + suggest("cluster wait --for quorum"),
        state="no_quorum",
        alert="ZraftNoLeader",
        explains="no-contact cluster-stopped",
    ),
    "writes-stalled": _critical(
        "There is a leader, but its entries reach too few voters to be committed.",
        "check the MTU of the leader's network; " + suggest("logs tail -e snapshot.*,progress.*"),
        state="no_quorum",
        explains="node-stuck no-contact",
    ),
    "overloaded": _warning(
        "The cluster has a quorum, but writes wait for over 2 seconds, so calls may time out.",
        "write less, or make the commands, the hosts or their links faster",
        explains="node-behind",
    ),
    "link-broken": _warning(
        "Members cannot connect to each other. Even between followers, that can cost the spare"
        " voter.",
        "open the cluster's ports in both directions; if they are open, look for lost packets or a"
        " wrong MTU; until then, stop no node",
        explains="no-contact node-unreachable supervisor-down client-port-closed",
    ),
    "name-unresolved": _warning(
        "A member is alive, but another host cannot resolve its host name.",
        "where the look-up fails, correct the name server or /etc/hosts",
        explains="no-contact node-unreachable supervisor-down",
    ),
    "no-contact": _warning(
        "A member is connected, but it and the leader do not hear each other in time.",
        "look for lost packets, a wrong MTU or a lack of CPU; then "
        + suggest("node restart {nodes}"),
        state="degraded",
        stops=True,
    ),
    "node-unreachable": _warning(
        "A node does not answer this machine, although it is alive.",
        "let the firewalls pass that port from this machine; if they do, look for lost packets"
        " (ping), a wrong MTU (ping -M do -s 1472) or a lack of CPU (top)",
        state="degraded",
        explains="no-quorum",
    ),
    "client-port-closed": _warning(
        "A node answers operators, but not at the port for requests. Clients and followers need"
        " that one.",
        "let the firewalls pass that port, from clients and from the other hosts; if they do, look"
        " for lost packets",
    ),
    "no-client-port": _critical(
        "No node answers this machine at its port for requests, so every call from here fails.",
        "let the firewalls pass those ports, from clients and from the other hosts",
        state="degraded",
    ),
    "remote-ports-closed": _critical(
        "This host reaches the client port of no other host, although two or more answer.",
        "let the firewalls pass those ports, from clients and from the other hosts",
    ),
    "many-elections": _warning(
        "The leader has changed more than three times in 15 minutes, not counting handovers.",
        "look for slow disks, busy hosts or lost packets: "
        + suggest("logs tail -e election.*,leader.*"),
        alert="ZraftManyElections",
    ),
    "timeouts-grown": _warning(
        "No majority is fast, so the election timeouts have grown, and a failover takes longer.",
        "remove that cause, or raise timing.election_min_ms and election_max_ms to these values",
    ),
    "no-spare": _note(
        "The cluster has too few voters or hosts to survive the loss of one.",
        "for more hosts: " + suggest("cluster invite"),
        doctor="ok",
    ),
    "fault-injected": _note(
        "A fault of `zraft fault` is in force. What it may have caused is not listed.",
        suggest("fault heal --all"),
        state="degraded",
    ),
    # Members
    "node-stuck": _warning(
        "A member answers its leader, but takes no entries.",
        "check the MTU, and "
        + suggest("logs tail -e snapshot.*,progress.*")
        + "; then "
        + suggest("node restart {nodes}"),
        state="degraded",
        doctor="error",
        alert="ZraftNodeStuck",
        explains="node-behind node-starting members-changing",
        stops=True,
    ),
    "node-behind": _warning(
        "A member has over 1,000 entries to apply, or has waited 15 minutes for a snapshot.",
        "write less, or give it a faster host; " + suggest("logs tail -e *.outrun"),
        state="degraded",
    ),
    "members-changing": _note(
        "A change of the members is under way.",
        "wait; " + suggest("logs tail -e member.*") + " shows the steps",
        doctor="ok",
    ),
    "not-a-member": _warning(
        "A node runs, but its addition was interrupted.", suggest("node add {nodes}")
    ),
    "member-outdated": _warning(
        "A host runs an earlier member of that name, as after its disk was restored.",
        suggest("cluster down --here --purge", on="{host}")
        + "; then join again with --replace {nodes}",
        explains="no-contact link-broken",
        stops=True,
    ),
    "removed-host": _warning(
        "The host of a removed member keeps trying to connect.",
        suggest("cluster down --here", on="that host"),
    ),
    "unknown-key": _warning(
        "A machine keeps trying to connect with a key that the cluster does not know.",
        suggest("cluster status", on="that machine") + "; stop its clients until it has a new key",
    ),
    "access-outdated": _warning(
        "The other hosts have other keys than this machine lists, or have revoked its key.",
        suggest("host code", on="a host that is in the cluster")
        + "; then "
        + suggest("cluster renew CODE"),
        explains="host-silent node-down learner-down",
    ),
    "address-shared": _warning(
        "Two members have one address. Only one can run, but both count towards the quorum.",
        suggest("node list") + " shows which one is lost; then " + suggest("node remove NAME"),
    ),
    # Processes
    "host-silent": _warning(
        "Neither a host's nodes nor its supervisor answer. The host is down, is cut off, or hangs.",
        "start the host or repair its network, and check that it has kept its address;"
        " then " + suggest("cluster up", on="{host}"),
        state="degraded",
        alert="ZraftVoterDown",
    ),
    "node-down": _warning(
        "A voter has no process, although it should run.",
        suggest("logs tail {node}") + " shows why; then " + suggest("node start {nodes}"),
        state="degraded",
        alert="ZraftVoterDown",
    ),
    "node-hung": _warning(
        "A voter has a process that does not answer.",
        "{on}look for a stalled disk (state D in ps) or a lack of CPU (top); if there is"
        " neither: " + suggest("node restart {nodes}"),
        state="degraded",
        alert="ZraftVoterDown",
        stops=True,
    ),
    "learner-down": _warning(
        "A node without a vote is down, hangs, or is on a silent host.",
        "once its host is up: " + suggest("node restart {nodes}"),
        state="degraded",
        stops=True,
    ),
    "node-crashing": _warning(
        "A node has crashed three times within an hour, since an operator last started it.",
        suggest("logs tail {node}")
        + " shows why; remove the cause, then "
        + suggest("node restart {nodes}"),
        explains="node-down learner-down node-starting no-contact link-broken client-port-closed"
        " gateway-down many-elections",
        stops=True,
    ),
    "node-bug": _warning(
        "Within the last hour, a node has crashed on a bug in zraft that casts no doubt on its"
        " data. Its supervisor restarts it.",
        suggest("logs tail {node} -n 200")
        + " shows the traceback; report it, then clear this warning: "
        + suggest("node start {nodes}"),
    ),
    "node-stopped": _note(
        "An operator has stopped, killed or paused a node.",
        suggest("node start {nodes}"),
        state="degraded",
    ),
    "node-starting": _note(
        "A node restarts, loads its data, or catches up after its start.",
        suggest("cluster wait --for converged"),
        state="degraded",
        explains="no-quorum",
    ),
    "supervisor-down": _warning(
        "A host's supervisor does not answer. Nothing restarts its nodes, or serves its metrics.",
        suggest("cluster up", on="{host}")
        + "; if the supervisor hangs, kill it first; if it runs, check the firewall",
        explains="node-down learner-down gateway-down",
    ),
    "sockets-lost": _warning(
        "A host's directory of sockets is deleted, as systemd does at the last logout.",
        "restart nothing; {on}log in again, and run loginctl enable-linger",
        explains="node-hung node-unreachable learner-down supervisor-down",
    ),
    "too-many-clients": _warning(
        "A node has no file descriptors for more clients, and has refused some.",
        "close unused clients, or raise the hard limit on open files (LimitNOFILE) and restart",
        explains="client-port-closed",
        stops=True,
    ),
    # Disks, memory and clocks
    "disk-filling": _warning(
        "A disk has used 85 % of its bytes or of its inodes.",
        "{on}delete other files, or enlarge the disk",
    ),
    "disk-full": _critical(
        "A disk has no room for the log, so its nodes stop.",
        "free some space; then " + suggest("cluster up", on="{host}"),
        state="degraded",
        explains="node-down learner-down node-starting node-crashing disk-filling snapshot-failing"
        " node-stuck gateway-down supervisor-down",
    ),
    "disk-unwritable": _critical(
        "A disk refuses writes, as when an error has made its file system read-only.",
        "dmesg shows why; repair or replace the disk, and mount it again; then "
        + suggest("cluster up", on="{host}"),
        explains="node-down learner-down node-starting node-crashing snapshot-failing node-stuck"
        " gateway-down file-lost",
    ),
    "disk-stalled": _warning(
        "A small write to a disk has not returned for 15 seconds.",
        "{on}check dmesg, the storage behind that disk, and whether a backup has frozen it",
        explains="node-hung learner-down gateway-hung no-contact disk-slow",
    ),
    "disk-slow": _warning(
        "Within a minute, three syncs or more, and over 1 % of all, took longer than a heartbeat.",
        "stop what else loads that disk or the CPU, or use a faster disk; to measure it, "
        + suggest("doctor", on="{host}"),
        alert="ZraftSlowDisk",
        explains="timeouts-grown many-elections no-contact node-behind overloaded",
    ),
    "file-lost": _warning(
        "A file that a running node reads at its next start is deleted, or was found damaged.",
        suggest("node stop {nodes}") + ", then " + suggest("node replace {nodes}"),
        state="degraded",
        doctor="error",
        alert="ZraftNodeLostFile",
        stops=True,
    ),
    "snapshot-failing": _warning(
        "A node's last snapshot has failed, so its log keeps growing.",
        "remove that cause; then " + suggest("snapshot take {nodes}"),
    ),
    "backup-old": _warning(
        "The last backup is more than 26 hours old.",
        suggest("backup save FILE") + "; then check the job that should have done so",
        alert="ZraftBackupOld",
    ),
    "copy-old": _warning(
        "A continuous copy was being kept, and has not grown for more than five minutes.",
        "read the log of its follower, or start it again: " + suggest("backup follow DEST"),
    ),
    "memory-low": _warning(
        "A node or its store has used 80 % of the memory that it may have.",
        "add memory, or delete data: " + suggest("kv delete --prefix PREFIX"),
        alert="ZraftMemoryNearlyFull ZraftStoreOutgrowsMemory",
    ),
    "quota-too-large": _note(
        "The store's quota allows more data than the memory limit has room for.",
        "add memory, or lower store.max_bytes on each host",
    ),
    "out-of-memory": _warning(
        "A node has run out of memory since an operator last started it.",
        "raise the memory limit, and restart the container or service",
        explains="node-down learner-down node-starting node-crashing",
        stops=True,
    ),
    "clock-off": _warning(
        "A host's clock is more than a second off. That shifts the dates of commands, jobs and"
        " logs.",
        "{on}set the clock, and check its NTP service",
    ),
    # The etcd API
    "gateway-down": _warning(
        "A node's etcd gateway does not run.",
        "remove that cause; then " + suggest("node start {nodes}"),
        state="degraded",
    ),
    "gateway-hung": _warning(
        "An etcd gateway has a process that serves no connection. Its supervisor restarts it after"
        " a minute.",
        suggest("node restart {nodes}"),
        stops=True,
    ),
    "gateway-crashing": _warning(
        "An etcd gateway runs, but has crashed three times within an hour.",
        suggest("logs tail -e gateway.*")
        + " shows why; remove the cause, then "
        + suggest("node start {nodes}"),
    ),
    "handshakes-failing": _warning(
        "An etcd gateway serves no client, and has had five failed TLS handshakes and no good one"
        " in 30 s.",
        "check that the gateway and its clients trust each other's CA; "
        + suggest("logs tail -e tls.*"),
    ),
    "certificate-expiring": _warning(
        "A certificate is in the last tenth of its life, and has less than 30 days left.",
        "{on}put a renewed certificate into that file; no restart is needed",
    ),
    "certificate-expired": _critical(
        "A certificate has expired, so clients of the etcd API cannot connect.",
        "{on}put a renewed certificate into that file; no restart is needed",
        explains="handshakes-failing",
    ),
    "tls-files": _warning(
        "The gateways cannot load their TLS files, or clients will refuse them.",
        "{on}correct that file; no restart is needed",
    ),
    "etcd-insecure": _note(
        "The etcd API checks no credentials, or takes them without TLS.",
        "set up TLS as in docs/SECURITY.md, or close the port: " + suggest("cluster up --etcd off"),
        doctor="ok",
    ),
    # The state, and your code
    "database-large": _warning(
        "A second copy of the largest SQLite database would fill 80 % of the store's quota. A"
        " VACUUM, an import that replaces it, and a migration that copies a table need that room.",
        "raise store.max_bytes, or set PRAGMA secure_delete = ON and delete rows in batches, which"
        " frees their room without a VACUUM; for the sizes: " + suggest("sqlite list"),
    ),
    "store-filling": _warning(
        "The store has used 80 % of its quota.",
        _FREE_THE_STORE,
        alert="ZraftStoreNearlyFull",
    ),
    "store-full": _critical(
        "The store has reached its quota, and refuses writes that add data.",
        _FREE_THE_STORE,
        state="degraded",
    ),
    "states-differ": _critical(
        "Nodes have different states at the same index.",
        "if a disk was restored: "
        + suggest("doctor DIR...", cluster="")
        + f"; else look for {DIVERGENCE_CAUSES}, and see: "
        + suggest("logs tail -e digest.*"),
        state="degraded",
        stops=True,
    ),
    "command-running": _critical(
        "Nodes have been in one entry for over a second, and their other requests wait.",
        "if it does not end, a restart will not help:"
        " follow docs/build/deploying-code.md#fatal-entries",
        state="degraded",
        explains="node-behind timeouts-grown overloaded",
    ),
    "migration-running": _warning(
        "Nodes run the long migration of a deploy, and their other requests wait.",
        "if it does not end, a restart will not help:"
        " follow docs/build/deploying-code.md#fatal-entries",
        state="degraded",
        explains="node-behind timeouts-grown deploy-held overloaded",
    ),
    "migration-failed": _warning(
        "A migration has failed, so its database keeps the earlier schema. Its calls may wait.",
        "correct the migration, then " + suggest("cluster deploy"),
        explains="class-waiting",
        stops=True,
    ),
    "migration-awaited": _warning(
        "Calls of a database wait, because its new methods need a migration that has not run.",
        "start every member with the new code; if one stays down: "
        + suggest("cluster deploy --hold")
        + " && "
        + suggest("cluster deploy"),
        stops=True,
        explains="builds-differ class-waiting",
    ),
    "deploy-held": _warning(
        "A deploy holds the commands of your code. If it has stalled, they fail until you finish"
        " it.",
        "unless one is running: " + suggest("cluster deploy"),
        state="degraded",
        explains="builds-differ class-waiting",
        stops=True,
    ),
    "builds-differ": _warning(
        "The nodes run different builds of your code.",
        "install the same code on every host, then " + suggest("cluster deploy"),
        explains="class-waiting",
        stops=True,
    ),
    "class-waiting": _warning(
        "A new class or version is not in force, because some nodes lack it.",
        "give every host the same classes, start any node that is down, then "
        + suggest("cluster restart"),
        stops=True,
    ),
    "voter-awaited": _critical(
        "The running nodes disagree on a result, or lack it, so requests wait for a missing voter.",
        "start that voter, or undo the edit or the setting that differs, and restart its node",
        explains="overloaded",
    ),
    "results-differ": _warning(
        "A command has had different results on the nodes. Clients have seen only one of them.",
        f"look for {DIVERGENCE_CAUSES}; remove the cause, then " + suggest("cluster deploy"),
        explains="results-unchecked",
        stops=True,
    ),
    "results-unchecked": _warning(
        "A node could not check or reproduce the results of your code.",
        suggest("cluster deploy"),
        stops=True,
    ),
    "classes-missing": _warning(
        "A host's service has moved to a Python environment that lacks your classes.",
        "{on}install your classes into that environment",
        state="degraded",
    ),
    "worker-missing": _warning(
        "A node with a database has no worker, so writes wait for long queries.",
        "remove that cause, then " + suggest("cluster deploy"),
        stops=True,
    ),
    "versions-differ": _warning(
        "The nodes run different versions of zraft, as in an unfinished upgrade.",
        "on each host, install the new version and run "
        + suggest("cluster up")
        + "; then "
        + suggest("cluster restart --rolling"),
        stops=True,
    ),
    "sqlite-differs": _warning(
        "The nodes have different versions of SQLite, so their results may differ.",
        "install the same version on every host, then " + suggest("cluster deploy"),
        stops=True,
    ),
    "settings-differ": _warning(
        "A setting has different values on different hosts.",
        suggest("cluster down --here", on="each host with the wrong value")
        + ", then "
        + suggest("cluster up")
        + " with the right one",
        stops=True,
    ),
}
