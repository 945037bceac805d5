"""The catalog of all events that can appear in a `log.jsonl` or a `trace.jsonl`.

An event is named `noun.verb_past`. Facts are fields, never text. Decisions go to the stream `log`,
which is always written. Single messages, entries and state steps go to the stream `trace`, which is
limited or off (see `zraft.events.writer`). To add an event, add one entry here and run
`python -m zraft.events > docs/reference/events.md`. tests/unit/events/test_catalog.py compares
this list with the code that emits events and with that page.

This module imports nothing heavy, so that the command line can explain events quickly.
"""

from zraft.events.core import CORE_EVENTS
from zraft.events.spec import CONTEXT_FIELDS, EventSpec
from zraft.events.spec import log_event as _log
from zraft.events.spec import trace_event as _trace

OPTIONAL_MESSAGE_FIELDS = "pre_vote ok first count match_index"
"""The fields of `zraft.core.messages.facts` that only some message kinds have."""

EVENTS: dict[str, EventSpec] = {
    # ---------------------------------------------------------------------------- node lifecycle
    "node.started": _log(
        "info",
        "version config_digest restored_term last_index snapshot_index",
        "node started with term {restored_term} and a log up to {last_index}",
        "The process locked its data directory and read it. It does not serve requests yet.",
    ),
    "node.ready": _log(
        "info",
        "elapsed_ms",
        "ready after {elapsed_ms} ms",
        "All sockets are bound and the loop runs. `elapsed_ms` counts from the start of the"
        " process.",
    ),
    "node.stopping": _log(
        "info", "reason", "stopping: {reason}", "A signal or a control request stops the node."
    ),
    "node.stopped": _log(
        "info",
        "reason exit_code",
        "stopped with exit code {exit_code}: {reason}",
        "The last line of a process that shuts down gracefully.",
    ),
    "node.failed": _log(
        "error",
        "exit_code error why",
        "failed with exit code {exit_code}: {error}",
        "The last line of a process that stops because of a broken invariant or an external"
        " failure.",
    ),
    **CORE_EVENTS,
    # ---------------------------------------------------------------------------------- peers
    "peer.connected": _log(
        "info",
        "peer endpoint",
        "connected to {peer}",
        "The ZeroMQ handshake with the peer's socket is complete.",
        "skipped",
    ),
    "peer.disconnected": _log(
        "info",
        "peer endpoint",
        "lost the connection to {peer}",
        "The connection to the peer's socket ended. That alone does not mean the peer is down.",
        "skipped",
    ),
    "peer.reconnected": _log(
        "info",
        "peer reason backoff_ms",
        "replaced the socket to {peer}: {reason}",
        "This node replaced its socket, because nothing arrived at the peer or there was no"
        " handshake. For a peer that stays down, it is logged once.",
        "skipped",
    ),
    "peer.down": _log(
        "warning",
        "peer incarnation",
        "the process of {peer} is gone",
        "The peer's endpoint refuses connections: its process no longer exists.",
    ),
    "peer.silent": _log(
        "warning",
        "peer elapsed_s since_start",
        "has heard nothing from {peer} for {elapsed_s} s",
        "The member's process, host or link has failed. A leader reports that after 5 s, and others"
        " after 12 s. With `since_start`, this process has never heard from it.",
    ),
    "peer.back": _log(
        "info",
        "peer elapsed_s since_start",
        "hears from {peer} again, after {elapsed_s} s",
        "The end of a `peer.silent`. Between two followers, `elapsed_s` can be 10 s too long.",
    ),
    "quorum.lost": _log(
        "warning",
        "elapsed_s since_start",
        "this node reaches no quorum, and has had no leader for {elapsed_s} s",
        "It serves no writes. If it is only cut off, the others may still have a quorum. With"
        " `since_start`, this process has never known a leader.",
    ),
    "quorum.regained": _log(
        "info",
        "leader elapsed_s since_start",
        "this node has a quorum again, led by {leader}, after {elapsed_s} s",
        "The end of a `quorum.lost`.",
    ),
    "peer.probed": _log(
        "info",
        "peer outcome",
        "{peer} may still be running: {outcome}",
        "After a lost connection, the peer's endpoint did not refuse a new one. `outcome`: greeted"
        " (it is alive), silent, hung_up or an errno. The node takes no action.",
        "skipped",
    ),
    "peer.rolled_back": _log(
        "warning",
        "peer incarnation seen",
        "{peer} sends as incarnation {incarnation}, but {seen} was seen before; rejected it",
        "Either frames from before a restart arrived late, or the peer's data directory was rolled"
        " back to an older state. In the second case the peer exits with code 65.",
    ),
    "peer.lost_data": _log(
        "warning",
        "peer seen_term seen_index",
        "{peer} keeps showing less than it had (term {seen_term}, entry {seen_index}); ignoring it",
        "Unless many of its messages were delayed, the peer has lost data: replace it with"
        " `zraft node replace`, if the others have a quorum. Such a peer exits with"
        " code 65 by itself.",
    ),
    "watermarks.unsaved": _log(
        "warning",
        "error why",
        "{error}: {why}",
        "The node could not record how far the other members have got, and tries again. If it"
        " restarts before that, it may not notice a member that has lost data.",
    ),
    "peer.copied": _log(
        "warning",
        "peer",
        "two processes are {peer}, with the same incarnation; accepting the first one",
        "The second one runs on a copy of the data directory, or on one that was restored from a"
        " copy. It exits with code 75, unless it is at another address than the member's.",
    ),
    "connections.full": _log(
        "warning",
        "socket connections limit",
        "{socket} has {connections} connections and refuses more: the limit on open files is"
        " {limit}",
        "Reported at most once a minute. The process keeps the other descriptors for its peers and"
        " files. Close unused clients, or raise the hard limit (`ulimit -Hn`, `LimitNOFILE`).",
    ),
    "connections.unthrottled": _log(
        "warning",
        "socket",
        "accepts on {socket} cannot be throttled: a burst of connections can use up the open files",
        "Reported once. The throttle needs `/proc/self/fdinfo`, Python's ctypes, and a libzmq that"
        " uses epoll. Without it, keep the limit on open files far above the number of clients.",
    ),
    "socket.restored": _log(
        "warning",
        "path",
        "{path} was deleted; listening there again",
        "Something removed the run directory, as systemd does at a user's last logout.",
    ),
    "socket.lost": _log(
        "error",
        "path reason",
        "{path} was deleted and cannot be recreated: {reason}",
        "Existing connections still work. The process tries again each second.",
    ),
    "peer.garbage": _log(
        "warning",
        "socket reason count",
        "dropped {count} frames on the {socket} socket: {reason}",
        "These frames were not sent by a member of this cluster. At most one line per second and"
        " reason.",
    ),
    "peer.hint_taken": _log(
        "info",
        "peer term delay_ms",
        "leader {peer} of term {term} is gone; pre-votes in {delay_ms} ms",
        "The leader's process is gone, so this node starts a pre-vote without waiting for the"
        " election timeout.",
    ),
    "peer.hint_cancelled": _log(
        "info",
        "peer term",
        "leader {peer} of term {term} is alive after all",
        "A message of the leader's term arrived after the hint, so the hint is discarded.",
    ),
    "fault.injected": _log(
        "warning",
        "fault rule links",
        "fault {fault} on: {rule}",
        "A fault rule is in force: it drops, delays or changes messages on these `links`, which are"
        " pairs of names, from and to. A fault of disks, clocks or calls has no links.",
    ),
    "fault.cleared": _log(
        "warning",
        "fault rule links",
        "fault {fault} off: {rule}",
        "The fault rule is no longer in force.",
    ),
    # ------------------------------------------------------------------------------- requests
    "request.taken": _trace(
        "request place index peer",
        "took request {request}: {place}",
        "A request is pending, in the state `place`: proposed (as entry `index`), forwarded"
        " (to the leader, `peer`), reading, or parked until there is a leader, when it is reported"
        " again. `request` is the id that the client shows.",
    ),
    "request.answered": _trace(
        "request index code elapsed_ms",
        "answered request {request} after {elapsed_ms} ms: {code}",
        "The reply was sent to the client, or to the node that forwarded the request. `index`: its"
        " entry, or the state that was read. A refused request has no `request.taken`.",
        "skipped",
    ),
    "request.repeated": _trace(
        "index request",
        "request {request} was already applied at {index}",
        "A write arrived again with the same session and sequence, and got its first result.",
    ),
    "request.rejected": _trace(
        "code request",
        "request {request} refused: {code}",
        "This node answered a request with an error; `code` is the one that the client saw.",
    ),
    "request.parked": _trace(
        "requests",
        "{requests} requests wait for a leader",
        "No leader is known, so they wait here. `request.taken` names each of them.",
    ),
    "request.forwarded": _trace(
        "requests peer",
        "{requests} requests forwarded to {peer}",
        "The leader answers them. `request.taken` names each of them.",
    ),
    # --------------------------------------------------------------------------- audit trail
    "users.changed": _log(
        "info",
        "index user operation subject replayed",
        "{user} changed the users: {operation} ({subject})",
        "This node applied a change of users, roles or authentication. `user` asked for it, and"
        " is `(admin)` for the owner and for an access key with that role. With `replayed`, the"
        " entry was in the log at the start, so an earlier line may have the same `index`.",
    ),
    "keys.changed": _log(
        "info",
        "index operation label key_role replayed",
        'the access keys changed: {operation} "{label}", with the role {key_role}',
        "This node applied the addition or revocation of an access key. `replayed` is as in"
        " `users.changed`.",
    ),
    "access.refused": _log(
        "warning",
        "user operation missing skipped",
        "refused {operation} of {user}, which needs {missing}",
        "The caller lacks a right. In 10 s, a node writes at most 10 lines for one user and 100 in"
        " all; `skipped` counts the lines that were left out before this one.",
    ),
    "etcd.refused": _log(
        "warning",
        "name user operation missing skipped",
        "the etcd gateway of {name} refused {operation} of {user}, which needs {missing}",
        "A login failed, a call had no valid credentials, or a watch or a waiting call lacks a"
        " right. A name that is no user's appears as `(unknown)`. The limits of `access.refused`"
        " hold here too.",
    ),
    # ------------------------------------------------------------------------------- storage
    "storage.recovered": _log(
        "info",
        "segments first_index last_index elapsed_ms",
        "read {segments} segments, entries {first_index}..{last_index}, in {elapsed_ms} ms",
        "The node read its log, and every checksum matched.",
    ),
    "storage.tail_repaired": _log(
        "warning",
        "path offset bytes_dropped",
        "{path}: cut {bytes_dropped} bytes of a torn batch at offset {offset}",
        "A crash tore the log's last batch. It was never acknowledged, so the node removed it.",
    ),
    "storage.mark_failed": _log(
        "warning",
        "error why",
        "{error}: {why}",
        "The node could not update its mark, and tries again. Until then, a log that loses its "
        "newest batches may go unnoticed.",
    ),
    "storage.segment_rotated": _log(
        "debug",
        "segment first_index",
        "segment {segment} starts at index {first_index}",
        "The node sealed a segment of its log. The next one holds the hard state.",
    ),
    "storage.segment_deleted": _log(
        "debug",
        "segment last_index",
        "deleted segment {segment}, up to index {last_index}",
        "A snapshot covers the segment, and a newer, synced one holds the hard state.",
    ),
    "storage.repairing": _log(
        "warning",
        "path",
        "{path} is deleted, replaced or damaged; taking a snapshot to make up for it",
        "`snapshot.taken` or `snapshot.failed` follows. Lost tables also need a restart.",
    ),
    "storage.stray_deleted": _log(
        "warning",
        "path",
        "deleted {path}, which is no longer a part of the log",
        "A start has found this segment before a gap that the snapshot covers.",
    ),
    "storage.read_failed": _log(
        "error",
        "peer index reason",
        "cannot read entry {index} from the log for {peer}: {reason}",
        "The disk is damaged or failing. The node goes on, and the follower gets a snapshot."
        " A start is refused while a damaged segment is part of the log.",
    ),
    "snapshot.damaged": _log(
        "error",
        "path offset reason",
        "{path} is damaged at byte offset {offset}: {reason}",
        "A snapshot fails its checks. A node that starts uses an older one if the log still reaches"
        " back to it. A leader that was sending it takes a new one.",
    ),
    "snapshot.begun": _log(
        "info",
        "index snapshot_term",
        "starts a snapshot at index {index}",
        "The node froze its state at this index and writes it in slices while it continues to apply"
        " entries.",
    ),
    "snapshot.taken": _log(
        "info",
        "index bytes elapsed_ms slices longest_us",
        "snapshot at index {index}: {bytes} bytes in {slices} slices, {elapsed_ms} ms",
        "The snapshot is durable, and the log before it may be deleted. `longest_us` is the longest"
        " slice.",
    ),
    "snapshot.failed": _log(
        "error",
        "index reason",
        "no snapshot at index {index}: {reason}",
        "Writing the snapshot failed, or the state machine raised an exception. The log still"
        " holds everything, and grows until a snapshot succeeds.",
    ),
    "snapshot.unchecked": _log(
        "warning",
        "reason",
        "the state machine's snapshot is not known to be whole: {reason}",
        "The check of a low-level state machine's snapshot could not run, or has left a doubt."
        " The snapshot is taken all the same, and replaces the log.",
    ),
    "snapshot.outrun": _log(
        "warning",
        "index",
        "writes outrun the snapshot at index {index}, and are slowed",
        "The next snapshot is due before this one is written. Until it is, the node applies"
        " entries only as fast as the snapshot advances, which keeps its log bounded.",
    ),
    "apply.outrun": _log(
        "warning",
        "bytes",
        "{bytes} bytes of committed entries wait to be applied; no more are acknowledged",
        "This follower applies entries more slowly than its leader sends them. Writers wait for it"
        " only if a quorum needs it. Logged at most once a minute.",
    ),
    "apply.long": _log(
        "warning",
        "index what elapsed_ms",
        "entry {index} ({what}) has run for {elapsed_ms} ms; other writes and reads wait",
        "A command or a migration has outlasted the election timeout. The node still votes,"
        " replicates and answers renewals. Logged again each time that its age has doubled.",
    ),
    "query.long": _log(
        "info",
        "database index elapsed_ms",
        "a query of {database} ran in the worker for {elapsed_ms} ms",
        "A query was too long for the node's own process. `index` is that of the state it read.",
    ),
    "worker.started": _log(
        "info",
        "child_pid",
        "the worker for long queries runs as pid {child_pid}",
        "A node with a database has started this process, which has loaded the same code.",
    ),
    "worker.ended": _log(
        "warning",
        "child_pid reason",
        "the worker (pid {child_pid}) ended with {reason}",
        "The worker or one of its runs has ended, and the query that it ran has failed. The node"
        " replaces a worker if it can.",
    ),
    "worker.missing": _log(
        "warning",
        "reason",
        "there is no worker for long queries: {reason}",
        "Long queries run in the node, where writes wait for them. If other code is installed,"
        " deploy it or restore the old one. The node tries again every 10 s, unless your code"
        " changes a global variable or uses SIGALRM. For a worker that keeps ending, it waits from"
        " 1 s to a minute.",
    ),
    "apply.abandoned": _log(
        "warning",
        "index what elapsed_ms",
        "stopping without entry {index} ({what}), after {elapsed_ms} ms of it",
        "A stop does not wait for a long entry. Nothing of the entry is stored, and the next start"
        " runs it again.",
    ),
    "snapshot.not_freed": _log(
        "warning",
        "reason",
        "could not delete an old snapshot: {reason}",
        "The deletion failed. The file takes up space until the next start, which deletes it.",
    ),
    "level.raised": _log(
        "info",
        "to version",
        "level {to} of the replicated state is in force",
        "Every member runs that version or a newer one, and the commands of the level are allowed.",
        "replayed",
    ),
    "version.raised": _log(
        "info",
        "to",
        "version {to} of the replicated class is in force",
        "From here on, each command runs in its newest version up to this one.",
        "replayed",
    ),
    "version.refused": _log(
        "error",
        "reason",
        "{reason}",
        "No frame could carry the entry for this version of a class, so the leader leaves it out.",
    ),
    "object.raised": _log(
        "info",
        "name to",
        "version {to} of the class {name} is in force",
        "Every member has loaded this class beside the store, and clients can call it.",
        "replayed",
    ),
    "hold.begun": _log(
        "info",
        "index",
        "commands are held from entry {index} on",
        "A deploy or a restore has paused the commands of your classes. Queries, keys and locks"
        " go on. The node now takes a snapshot, and compacts its log.",
        "replayed",
    ),
    "hold.ended": _log(
        "info",
        "index",
        "the hold of entry {index} has ended",
        "The log has recorded the classes that the nodes run now, and their commands run again.",
        "replayed",
    ),
    "snapshot.restored": _log(
        "info",
        "index bytes elapsed_ms",
        "restored the snapshot at index {index} in {elapsed_ms} ms",
        "The node loaded its state from a snapshot: at a start, or after it received one from the"
        " leader.",
    ),
    "snapshot.send_begun": _log(
        "info",
        "peer index bytes",
        "sends {peer} the snapshot at index {index}, {bytes} bytes",
        "The log no longer holds the entries that the peer needs.",
    ),
    "snapshot.send_resumed": _log(
        "info",
        "peer index at",
        "resumes sending {peer} the snapshot at index {index} from byte {at}",
        "The peer already has the bytes before this one, from this node or from another.",
    ),
    "snapshot.sent": _log(
        "info",
        "peer index elapsed_ms",
        "{peer} has the snapshot at index {index} after {elapsed_ms} ms",
        "The peer installed the snapshot, and receives entries again.",
    ),
    "snapshot.send_ended": _log(
        "warning",
        "peer index at",
        "stops sending {peer} the snapshot at index {index}, at byte {at}",
        "The peer was silent for too long, the file is damaged, or this node is no longer the"
        " leader. The peer keeps what it received.",
    ),
    "snapshot.refused": _log(
        "error",
        "peer index reason",
        "refuses the snapshot of {peer} at index {index}: {reason}",
        "The snapshot is damaged or belongs to another cluster, or the disk has no room for it.",
    ),
    "tables.mismatch": _log(
        "warning",
        "name reason",
        "a scan of the tables of {name} has found: {reason}",
        "A leader sends no such tables before it has compared its scan with other members' scans.",
    ),
    "tables.damaged": _log(
        "error",
        "name reason",
        "the tables of {name} are damaged, and another member's are sound: {reason}",
        "The node refuses clients, and exits with code 65 once the others are a quorum.",
    ),
    "tables.rebuilding": _log(
        "warning",
        "path reason",
        "rebuilding {path} from the snapshot and the log: {reason}",
        "The tables were copied or replaced while they were open, and a scan has found damage.",
    ),
    "tables.not_scanned": _log(
        "warning",
        "name reason",
        "cannot scan the tables of {name}: {reason}",
        "Without room on its disk, the node tries again. Otherwise a leader sends them unchecked.",
    ),
    "storage.sync_slow": _log(
        "warning",
        "elapsed_ms bytes",
        "one sync took {elapsed_ms} ms",
        "One fdatasync took longer than a heartbeat interval and blocked the loop.",
    ),
    # ------------------------------------------------------------------------------- the loop
    "timeouts.adapted": _log(
        "warning",
        "min_ms max_ms sync_ms round_trip_ms",
        "election timeouts are now {min_ms} to {max_ms} ms: a sync takes {sync_ms} ms, and a "
        "round trip {round_trip_ms} ms",
        "No majority is fast enough for the configured timeouts. The delays are those of the "
        "slowest member that a majority needs.",
    ),
    "timeouts.restored": _log(
        "info",
        "min_ms max_ms",
        "election timeouts are back at {min_ms} to {max_ms} ms",
        "A majority is fast again, or no majority answers.",
    ),
    "loop.stalled": _log(
        "warning",
        "late_ms turn_ms",
        "the loop was {late_ms} ms late",
        "The process did not run when it should have: it was paused, starved or busy.",
    ),
    "gc.collected": _log(
        "debug",
        "elapsed_ms objects",
        "collected garbage in {elapsed_ms} ms",
        "A full garbage collection of an idle node freed something, or took at least 5 ms.",
    ),
    # ------------------------------------------------------------------------- the supervisor
    "host.waiting": _log(
        "info", "text", "{text}", "`host run` has no cluster yet, or forms one. Only on stderr."
    ),
    "host.warned": _log(
        "warning",
        "text",
        "{text}",
        "`host run` ignores a setting, or warns as `cluster up` would. Only on stderr.",
    ),
    "host.failed": _log(
        "error",
        "exit_code error why advice",
        "failed with exit code {exit_code}: {error}",
        "The last line of a `host run` that fails. Only on stderr.",
    ),
    "host.lines_skipped": _log(
        "warning",
        "",
        "lines were left out here; zraft logs tail -l info has them",
        "Events came faster than stderr took them. Only on stderr.",
    ),
    "supervisor.started": _log(
        "info", "version", "supervisor started", "The supervisor holds its lock and takes requests."
    ),
    "supervisor.classes_missing": _log(
        "warning",
        "text",
        "a node {text}",
        "The service has moved to a Python environment that cannot import your classes.",
    ),
    "supervisor.adopted": _log(
        "info",
        "names",
        "found running nodes: {names}",
        "A new supervisor took over the running nodes of an earlier one, without disturbing them.",
    ),
    "supervisor.state_rebuilt": _log(
        "warning",
        "reason",
        "rebuilt state.json from the locks, because it was not readable: {reason}",
        "Running nodes keep running, and stopped nodes stay stopped. The old file is kept as"
        " state.json.broken.",
    ),
    "supervisor.unreachable": _log(
        "error",
        "reason",
        "other hosts cannot reach this one: {reason}",
        "The supervisor could not listen at the address of this host, or another process answers"
        " there. It starts no node until you request it.",
    ),
    "supervisor.stuck": _log(
        "error",
        "reason elapsed_ms",
        "could not record anything for {elapsed_ms} ms: {reason}",
        "Reported when the disk accepts writes again. The supervisor starts or signals a node only"
        " after it has recorded that durably.",
    ),
    "supervisor.stopped": _log(
        "info", "reason", "supervisor stopped: {reason}", "The supervisor shut down gracefully."
    ),
    "supervisor.member_added": _log(
        "info",
        "name member_id",
        "added {name} as member {member_id}",
        "The supervisor recorded a node that joins after `up`, and created its directory. The log"
        " decides whether it votes.",
    ),
    "supervisor.member_replaced": _log(
        "warning",
        "name member_id",
        "{name} has a new directory and is now member {member_id}",
        "The old directory was moved aside. The node has lost its log and votes, so it rejoins as a"
        " new member.",
    ),
    "supervisor.member_removed": _log(
        "info",
        "name member_id data",
        "removed {name} (member {member_id}); its data: {data}",
        "The supervisor stopped a removed member and deleted its record. `data` is its directory,"
        " empty if that was deleted.",
    ),
    "process.spawned": _log(
        "info",
        "name child_pid",
        "{name} started as pid {child_pid}",
        "The supervisor started a node process.",
    ),
    "process.ready": _log(
        "info",
        "name child_pid elapsed_ms",
        "{name} ready after {elapsed_ms} ms",
        "The process reported that it is ready.",
    ),
    "process.exited": _log(
        "info",
        "name child_pid exit_code signal expected",
        "{name} (pid {child_pid}) ended",
        "A node process ended. `expected` is true if it was stopped or killed on request.",
    ),
    "fault.power_cut": _log(
        "warning",
        "name lost_bytes unsynced_bytes lost_names unsynced_names",
        "{name} lost power, and {lost_bytes} of {unsynced_bytes} unsynced bytes",
        "An injected power cut ended a node. `names` count the files that it had created, renamed"
        " or deleted without syncing their directory.",
    ),
    "fault.rot": _log(
        "warning",
        "name path offset bit",
        "flipped bit {bit} at offset {offset} of {path}",
        "A file of a stopped node was damaged on request.",
    ),
    "fault.shortened": _log(
        "warning",
        "name index_before last_index roll_back",
        "cut the log of {name} from index {index_before} to {last_index}",
        "A stopped node lost its last entries on request; with `roll_back`, so did its mark.",
    ),
    "process.backoff": _log(
        "warning",
        "name crashes delay_ms",
        "{name} crashed {crashes} times; next start in {delay_ms} ms",
        "A node crashed. The supervisor restarts it, and waits longer each time.",
    ),
    "process.fatal": _log(
        "error",
        "name reason exit_code",
        "will not restart {name}: {reason}",
        "The exit code marks a permanent failure, or the node crashed too often.",
    ),
    "process.timed_out": _log(
        "warning",
        "name child_pid setting timeout_ms",
        "killing {name} (pid {child_pid}): no progress for {timeout_ms} ms ({setting})",
        "A start or a stop has stalled. If the node only waits for something, raise the setting.",
    ),
    "process.memory_low": _log(
        "warning",
        "name text",
        "{name}: {text}",
        "A node starts under a memory limit that its store may outgrow.",
    ),
    "process.out_of_memory": _log(
        "error",
        "name child_pid",
        "{name} (pid {child_pid}) ran out of memory; raise its limit, and restart this host",
        "The kernel killed a node for lack of memory, or refused it an allocation.",
    ),
    "process.adopted": _log(
        "info",
        "name child_pid paused",
        "found {name} running as pid {child_pid}",
        "The supervisor now watches a process that an earlier supervisor started.",
    ),
    "process.paused": _log(
        "warning",
        "name child_pid until_ms",
        "{name} paused (SIGSTOP)",
        "The process is paused. `until_ms` is the wall time at which it resumes, or null.",
    ),
    "process.resumed": _log(
        "info", "name child_pid", "{name} resumed (SIGCONT)", "The process runs again."
    ),
    "helper.started": _log(
        "info",
        "name child_pid",
        "{name} started as pid {child_pid}",
        "The supervisor started a process that serves this host, such as its web server.",
    ),
    "helper.ended": _log(
        "warning",
        "name exit_code delay_ms text",
        "{name} exited unexpectedly: {text}",
        "The nodes are not affected. It is restarted after `delay_ms`; if that is null, only after"
        " you change its settings. `text` is its last output.",
    ),
    "supervisor.survey_failed": _log(
        "warning",
        "reason",
        "the cluster's health could not be checked: {reason}",
        "The supervisor tries again every few seconds, and logs no problems until that works.",
    ),
    "problem.began": _log(
        "warning",
        "code severity subject text advice observer elapsed_s",
        "{code}: {text} (seen from {observer} for {elapsed_s} s)",
        "This host has seen a problem in three rounds, five seconds apart. `zraft explain CODE`"
        " says what it means. Every host logs the problems of the whole cluster, but no notes.",
    ),
    "problem.ended": _log(
        "info",
        "code severity subject elapsed_s",
        "{code} of {subject} has ended after {elapsed_s} s",
        "This host has not seen the problem in two rounds. A supervisor knows only of the problems"
        " whose beginning it has logged itself.",
    ),
    "gateway.started": _log(
        "info",
        "name child_pid url",
        "the etcd gateway of {name} serves {url} as pid {child_pid}",
        "The supervisor starts a node's gateway when the node is ready.",
    ),
    "gateway.adopted": _log(
        "info",
        "name child_pid url",
        "adopted the etcd gateway of {name}, pid {child_pid}",
        "An earlier supervisor started it.",
    ),
    "gateway.stopped": _log(
        "info",
        "name child_pid",
        "the etcd gateway of {name} stopped",
        "Its node stops or has ended, or the `etcd` settings have changed.",
    ),
    "gateway.exited": _log(
        "warning",
        "name child_pid exit_code delay_ms text",
        "the etcd gateway of {name} exited unexpectedly: {text}",
        "Its node is not affected. It is restarted after `delay_ms`; if that is null, only by"
        " `node start`, `cluster up` or a change of its TLS files. `text` is its last output.",
    ),
    "gateway.hung": _log(
        "warning",
        "name child_pid",
        "the etcd gateway of {name} has served no connection for a minute, and is killed",
        "It is then restarted, which counts as a crash. Its node is not affected.",
    ),
    "tls.reloaded": _log(
        "info",
        "name",
        "the etcd gateway of {name} has loaded its renewed TLS files",
        "A gateway writes the events `tls.*` itself. It looks at its files when a client connects.",
    ),
    "tls.reload_failed": _log(
        "warning",
        "name text",
        "the etcd gateway of {name} keeps its earlier TLS files: {text}",
        "The files have changed and are unusable, as in the middle of a renewal. Repair them before"
        " the gateway's next start.",
    ),
    "tls.doubted": _log(
        "warning",
        "name text",
        "the etcd gateway of {name} uses doubtful TLS files: {text}",
        "A certificate has expired, is not valid yet, or comes from another CA.",
    ),
    "tls.refused": _log(
        "warning",
        "name client reason skipped",
        "the TLS handshake of {client} with the etcd gateway of {name} failed: {reason}",
        "At most five lines a minute have the same reason; `skipped` counts those left out before.",
    ),
    "process.foreign": _log(
        "error",
        "name holder_pid",
        "another process, pid {holder_pid}, holds the directory of {name}",
        "A process that is not this cluster's node holds the lock of the data directory.",
    ),
    "stderr": _log(
        "error",
        "text",
        "{text}",
        "Text that a process wrote to standard error, such as a traceback. `zraft logs` adds it.",
    ),
    # -------------------------------------------------------------------------------- traces
    "rpc.sent": _trace(
        "kind peer message_term epoch frame_seq bytes heartbeat",
        "{kind} to {peer}",
        "This node handed a message to the peer's socket. It carries `count` entries from the index"
        " `first` on; `ok` is a response's result.",
        f"{OPTIONAL_MESSAGE_FIELDS} skipped",
    ),
    "rpc.received": _trace(
        "kind peer message_term epoch frame_seq bytes heartbeat",
        "{kind} from {peer}",
        "A message passed every check and reached the Raft core. Its line in the sender's file has"
        " the same `kind`, `epoch` and `frame_seq`.",
        f"{OPTIONAL_MESSAGE_FIELDS} skipped",
    ),
    "rpc.dropped": _trace(
        "kind peer reason message_term epoch frame_seq",
        "dropped {kind}, peer {peer}: {reason}",
        "This node dropped a message: by a fault rule, a full window or the staleness filter. If"
        " `reason` begins with `sent`, it was for the peer, otherwise it came from there.",
        f"heartbeat {OPTIONAL_MESSAGE_FIELDS} skipped",
    ),
    "trace.suppressed": _trace(
        "count kinds",
        "left out {count} trace events in the last second",
        "There were more trace events than the limit allows. `kinds` counts what is missing.",
    ),
}


def render_events_markdown() -> str:
    """Return docs/reference/events.md: one table per stream, in the order of the list above."""
    lines = [
        "# Events",
        "",
        "Every event that a node, a supervisor or a gateway writes. This page is generated from",
        (
            "`zraft/events/` by `python -m zraft.events > docs/reference/events.md`; "
            "a test compares the two."
        ),
        "",
        "Each line of a log file is one JSON object. Every line has these fields:",
        "",
        "| field | meaning |",
        "|---|---|",
        "| `ts` | wall time in UTC, for display |",
        "| `level` | `debug`, `info`, `warning` or `error` |",
        "| `event` | a name from the tables below |",
        "| `msg` | the event as a sentence |",
        "| `cluster`, `node`, `pid` | the process that wrote the line |",
        "| `inc` | the incarnation: the number of starts from this data directory |",
        "| `seq` | counts the lines of this process across both files, from 1 |",
        "| `mono_ns` | CLOCK_MONOTONIC; orders the lines of different nodes |",
        "| `v` | the version of this format, 1 |",
        "",
        "A node adds " + ", ".join(f"`{name}`" for name in CONTEXT_FIELDS) + ".",
        "`term` may be the proposed term of a pre-vote; `own_term` is always the node's.",
        "`due_ms` is the time until its election timeout; a leader has none.",
        "",
        "The tables list the fields that each event adds; those with a `?` only if they apply.",
        "Units are the last part of a name.",
        "",
        "`skipped`? counts the omitted [repetitions](../operate/monitoring.md#repetitions).",
        "`replayed`? is true for an entry from before the node's start.",
    ]
    titles = {
        "log": "`log.jsonl`: decisions, always written",
        "trace": "`trace.jsonl`: messages, entries and state steps (`logging.trace`)",
    }
    for stream, title in titles.items():
        lines += [
            "",
            f"## {title}",
            "",
            "| event | level | fields | meaning |",
            "|---|---|---|---|",
        ]
        for name, spec in EVENTS.items():
            if spec.stream == stream:
                fields = ", ".join(f"`{field}`" for field in spec.fields)
                fields += "".join(f", `{field}`?" for field in spec.optional)
                lines.append(f"| `{name}` | {spec.level} | {fields} | {spec.meaning} |")
    return "\n".join(lines) + "\n"
