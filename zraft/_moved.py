"""Where the modules and names of released versions are today. `zraft._compat` serves them."""

MODULES = {
    "zraft.addresses": "zraft.topology.addresses",
    "zraft.api": "zraft.protocol.node",
    "zraft.cli.aim": "zraft.cli.targets",
    "zraft.cli.backup": "zraft.cli.commands.backup",
    "zraft.cli.bench": "zraft.cli.commands.bench",
    "zraft.cli.catchup": "zraft.cluster.catchup",
    "zraft.cli.check": "zraft.cli.commands.check",
    "zraft.cli.cluster": "zraft.cli.commands.cluster.lifecycle",
    "zraft.cli.completion": "zraft.cli.commands.completion",
    "zraft.cli.config": "zraft.cli.commands.config",
    "zraft.cli.dashboard": "zraft.cli.commands.dashboard",
    "zraft.cli.doctor": "zraft.cli.commands.doctor.diagnose",
    "zraft.cli.elect": "zraft.cli.commands.lock.elect",
    "zraft.cli.entries": "zraft.cli.render.entries",
    "zraft.cli.explain": "zraft.cli.commands.explain",
    "zraft.cli.fault": "zraft.cli.commands.fault",
    "zraft.cli.fault_words": "zraft.cli.render.faults",
    "zraft.cli.holding": "zraft.cli.commands.lock.runner",
    "zraft.cli.host": "zraft.cli.commands.host",
    "zraft.cli.hosts": "zraft.cli.commands.cluster.hosts",
    "zraft.cli.inspect": "zraft.cli.commands.node.inspect",
    "zraft.cli.joining": "zraft.cli.commands.cluster.join",
    "zraft.cli.key": "zraft.cli.commands.key",
    "zraft.cli.kv": "zraft.cli.commands.kv.verbs",
    "zraft.cli.kv_clients": "zraft.cli.commands.kv.connect",
    "zraft.cli.kv_watch": "zraft.cli.commands.kv.watch",
    "zraft.cli.lab": "zraft.cli.commands.lab",
    "zraft.cli.leadership": "zraft.cli.commands.node.leadership",
    "zraft.cli.lock": "zraft.cli.commands.lock.lock",
    "zraft.cli.logs": "zraft.cli.commands.logs",
    "zraft.cli.membership": "zraft.cli.commands.node.membership",
    "zraft.cli.node": "zraft.cli.commands.node.lifecycle",
    "zraft.cli.probe": "zraft.cluster.failover",
    "zraft.cli.recordings": "zraft.cli.commands.recordings",
    "zraft.cli.recovery": "zraft.cli.commands.doctor.recovery",
    "zraft.cli.restart": "zraft.cli.commands.cluster.restart",
    "zraft.cli.sim": "zraft.cli.commands.sim",
    "zraft.cli.snapshot": "zraft.cli.commands.snapshot",
    "zraft.cli.status": "zraft.cli.render.status",
    "zraft.cli.trace": "zraft.cli.commands.trace",
    "zraft.cli.txn_text": "zraft.cli.commands.kv.txn_text",
    "zraft.cli.verdict": "zraft.cli.render.verdict",
    "zraft.cli.version": "zraft.cli.commands.version",
    "zraft.cli.voters": "zraft.cli.render.voters",
    "zraft.client.aio.places": "zraft.client.aio.waiter",
    "zraft.client.aio_kv": "zraft.client.aio.kv",
    "zraft.client.aio_named": "zraft.client.aio.requests",
    "zraft.client.conditions": "zraft.cluster.conditions",
    "zraft.client.control": "zraft.cluster.control",
    "zraft.client.faults": "zraft.cluster.faults",
    "zraft.client.keeping": "zraft.client.keepalive",
    "zraft.client.kv": "zraft.client.sync.kv",
    "zraft.client.leading": "zraft.cluster.leadership",
    "zraft.client.lines": "zraft.client.wait_queue",
    "zraft.client.listing": "zraft.cluster.listing",
    "zraft.client.members": "zraft.cluster.membership",
    "zraft.client.named": "zraft.client.sync.requests",
    "zraft.client.restarts": "zraft.cluster.restarts",
    "zraft.client.sync.places": "zraft.client.sync.waiter",
    "zraft.client.up": "zraft.cluster.up",
    "zraft.client.view": "zraft.cluster.view",
    "zraft.cluster.ask": "zraft.transport.control",
    "zraft.cluster.credentials": "zraft.cluster.provision.credentials",
    "zraft.cluster.doorstep": "zraft.cluster.provision.join_listener",
    "zraft.cluster.files": "zraft.cluster.supervisors.files",
    "zraft.cluster.finding": "zraft.cluster.provision.locate",
    "zraft.cluster.heartbeats": "zraft.cluster.logs.heartbeats",
    "zraft.cluster.hosts": "zraft.cluster.supervisors.remote",
    "zraft.cluster.hosts_file": "zraft.cluster.provision.hosts_file",
    "zraft.cluster.joining": "zraft.cluster.provision.join",
    "zraft.cluster.journey": "zraft.cluster.logs.request_trace",
    "zraft.cluster.keyring": "zraft.cluster.provision.keyring",
    "zraft.cluster.launch": "zraft.cluster.supervisors.launch",
    "zraft.cluster.logfiles": "zraft.cluster.logs.files",
    "zraft.cluster.merge": "zraft.cluster.logs.merge",
    "zraft.cluster.ownership": "zraft.cluster.supervisors.ownership",
    "zraft.cluster.ports": "zraft.cluster.provision.ports",
    "zraft.cluster.record": "zraft.cluster.supervisors.record",
    "zraft.cluster.rekey": "zraft.cluster.provision.rekey",
    "zraft.cluster.remote_logs": "zraft.cluster.logs.remote",
    "zraft.cluster.service": "zraft.cluster.provision.service",
    "zraft.cluster.standby": "zraft.cluster.provision.bootstrap",
    "zraft.cluster.where": "zraft.cluster.logs.where",
    "zraft.control_api": "zraft.protocol.supervisor",
    "zraft.core.changes": "zraft.core.configuration",
    "zraft.core.configurations": "zraft.core.configuration",
    "zraft.crashpoints": "zraft.faults.crashpoints",
    "zraft.durations": "zraft.events.histogram",
    "zraft.event_spec": "zraft.events.spec",
    "zraft.events_core": "zraft.events.core",
    "zraft.interrupts": "zraft.system.interrupts",
    "zraft.keys": "zraft.topology.keys",
    "zraft.lookups": "zraft.topology.resolver",
    "zraft.machine.history": "zraft.machine.digests",
    "zraft.machine.key_order": "zraft.machine.kv.key_order",
    "zraft.machine.kv_codec": "zraft.machine.kv.commands",
    "zraft.machine.kv_history": "zraft.machine.kv.history",
    "zraft.machine.kv_keys": "zraft.machine.kv.keyspace",
    "zraft.machine.kv_leases": "zraft.machine.kv.leases",
    "zraft.machine.kv_results": "zraft.machine.kv.results",
    "zraft.machine.kv_snapshot": "zraft.machine.kv.snapshot",
    "zraft.machine.kv_text": "zraft.machine.kv.describe",
    "zraft.machine.kv_txn": "zraft.machine.kv.txn",
    "zraft.machine.kv_watch": "zraft.machine.kv.watch",
    "zraft.names": "zraft.topology.hostnames",
    "zraft.node.access": "zraft.node.discovery.access",
    "zraft.node.address_book": "zraft.node.discovery.address_book",
    "zraft.node.admission": "zraft.node.server.admission",
    "zraft.node.change_keys": "zraft.node.admin.keys",
    "zraft.node.change_members": "zraft.node.admin.members",
    "zraft.node.collector": "zraft.node.gc",
    "zraft.node.control": "zraft.node.admin.control",
    "zraft.node.digests": "zraft.node.server.digests",
    "zraft.node.faults": "zraft.node.admin.faults",
    "zraft.node.joining": "zraft.node.admin.join",
    "zraft.node.known_file": "zraft.node.discovery.known_file",
    "zraft.node.levels": "zraft.node.server.levels",
    "zraft.node.moves": "zraft.node.discovery.gossip",
    "zraft.node.persisting": "zraft.node.server.persist",
    "zraft.node.ports": "zraft.node.server.ports",
    "zraft.node.proposals": "zraft.node.server.proposals",
    "zraft.node.reading": "zraft.node.server.reads",
    "zraft.node.routing": "zraft.node.server.routing",
    "zraft.node.signals": "zraft.system.signals",
    "zraft.node.snapshot_transfers": "zraft.node.server.snapshot_transfers",
    "zraft.node.snapshotting": "zraft.node.server.snapshots",
    "zraft.node.status": "zraft.node.admin.status",
    "zraft.node.tickets": "zraft.node.server.tickets",
    "zraft.node.tracing": "zraft.node.server.tracing",
    "zraft.node.turn": "zraft.node.server.turn",
    "zraft.node.upkeep": "zraft.node.server.lessor",
    "zraft.node.watching": "zraft.node.server.watches",
    "zraft.node.whereabouts": "zraft.node.discovery.member_table",
    "zraft.paths": "zraft.topology.paths",
    "zraft.procfs": "zraft.system.procfs",
    "zraft.request_ids": "zraft.protocol.request_ids",
    "zraft.storage.snapshot_file": "zraft.storage.snapshots.format",
    "zraft.storage.snapshot_files": "zraft.storage.snapshots.files",
    "zraft.storage.snapshot_reading": "zraft.storage.snapshots.reader",
    "zraft.telemetry": "zraft.events.writer",
    "zraft.testing.compact": "zraft.testing.bare.notation",
    "zraft.testing.core_cluster": "zraft.testing.bare.core_cluster",
    "zraft.testing.core_disk": "zraft.testing.bare.core_disk",
    "zraft.testing.interaction": "zraft.testing.bare.interaction",
    "zraft.testing.judge": "zraft.testing.checker",
    "zraft.testing.judge.complaint": "zraft.testing.checker.violation",
    "zraft.testing.judge.counterexample": "zraft.testing.checker.counterexample",
    "zraft.testing.judge.history": "zraft.testing.checker.history",
    "zraft.testing.judge.linearizability": "zraft.testing.checker.linearizability",
    "zraft.testing.judge.log_order": "zraft.testing.checker.log_order",
    "zraft.testing.judge.problem": "zraft.testing.checker.problem",
    "zraft.testing.judge.recipes": "zraft.testing.checker.recipes",
    "zraft.testing.judge.search": "zraft.testing.checker.search",
    "zraft.testing.judge.store": "zraft.testing.checker.store",
    "zraft.testing.judge.store_history": "zraft.testing.checker.store_history",
    "zraft.testing.judge.store_model": "zraft.testing.checker.store_model",
    "zraft.testing.judge.values": "zraft.testing.checker.values",
    "zraft.testing.judge.watches": "zraft.testing.checker.watches",
    "zraft.testing.load": "zraft.bench",
    "zraft.testing.load.cluster_load": "zraft.bench.cluster_load",
    "zraft.testing.load.generator": "zraft.bench.generator",
    "zraft.testing.load.generators": "zraft.bench.generators",
    "zraft.testing.load.latency": "zraft.bench.latency",
    "zraft.testing.load.plot": "zraft.bench.plot",
    "zraft.testing.load.store_user": "zraft.testing.kv_workload",
    "zraft.testing.safety": "zraft.testing.bare.safety",
    "zraft.testing.sim.agenda": "zraft.testing.sim.env.scheduler",
    "zraft.testing.sim.canon": "zraft.testing.sim.checks.committed_log",
    "zraft.testing.sim.client_shell": "zraft.testing.sim.clients.shell",
    "zraft.testing.sim.clock": "zraft.testing.sim.env.clock",
    "zraft.testing.sim.core": "zraft.testing.sim.env.core",
    "zraft.testing.sim.disk": "zraft.testing.sim.env.disk",
    "zraft.testing.sim.draws": "zraft.testing.rng",
    "zraft.testing.sim.finding": "zraft.testing.sim.env.discovery",
    "zraft.testing.sim.fuse": "zraft.testing.sim.env.crash_trigger",
    "zraft.testing.sim.history": "zraft.testing.sim.checks.history",
    "zraft.testing.sim.hosts": "zraft.testing.sim.faults.hosts",
    "zraft.testing.sim.invariants": "zraft.testing.sim.checks.invariants",
    "zraft.testing.sim.judge": "zraft.testing.sim.checks.linearizability",
    "zraft.testing.sim.lock_client": "zraft.testing.sim.clients.lock",
    "zraft.testing.sim.members": "zraft.testing.sim.checks.members",
    "zraft.testing.sim.nemesis": "zraft.testing.sim.faults.nemesis",
    "zraft.testing.sim.network": "zraft.testing.sim.env.network",
    "zraft.testing.sim.node": "zraft.testing.sim.env.node",
    "zraft.testing.sim.node_parts": "zraft.testing.sim.env.node_parts",
    "zraft.testing.sim.nodes": "zraft.testing.sim.env.nodes",
    "zraft.testing.sim.operators": "zraft.testing.sim.faults.operators",
    "zraft.testing.sim.own_calls": "zraft.testing.sim.clients.user_calls",
    "zraft.testing.sim.own_client": "zraft.testing.sim.clients.user_machine",
    "zraft.testing.sim.own_history": "zraft.testing.sim.checks.user_machine",
    "zraft.testing.sim.places": "zraft.testing.sim.env.topology",
    "zraft.testing.sim.ports": "zraft.testing.sim.env.ports",
    "zraft.testing.sim.reads": "zraft.testing.sim.checks.reads",
    "zraft.testing.sim.session_use": "zraft.testing.sim.clients.session_use",
    "zraft.testing.sim.sessions": "zraft.testing.sim.checks.sessions",
    "zraft.testing.sim.sleepers": "zraft.testing.sim.faults.stale_members",
    "zraft.testing.sim.snapshots": "zraft.testing.sim.checks.snapshots",
    "zraft.testing.sim.storage": "zraft.testing.sim.env.storage",
    "zraft.testing.sim.store_client": "zraft.testing.sim.clients.store",
    "zraft.testing.sim.store_witness": "zraft.testing.sim.checks.store_witness",
    "zraft.testing.sim.wipes": "zraft.testing.sim.faults.wipes",
    "zraft.testing.solo": "zraft.testing.bare.one_core",
    "zraft.transport.fault_kinds": "zraft.faults.kinds",
    "zraft.transport.links": "zraft.faults.links",
    "zraft.web.door": "zraft.web.tokens",
    "zraft.web.sieve": "zraft.web.sampler",
    "zraft.web.watch": "zraft.web.poller",
    "zraft.wire": "zraft.protocol.wire",
    "zraft.wire_entry": "zraft.protocol.entries",
    "zraft_supervisor.door": "zraft_supervisor.listener",
}
"""Old import path → today's."""

NAMES: dict[str, dict[str, str]] = {
    "zraft.checked": {
        "JUDGE_S": "CHECK_TIMEOUT_S",
    },
    "zraft.cli.commands.bench": {
        "Picture": "SvgFile",
    },
    "zraft.cli.commands.cluster.hosts": {
        "LET_IN_TIMEOUT_MS": "AUTHORIZE_TIMEOUT_MS",
        "gather": "wait_for_hosts",
        "place_of_birth": "bootstrap_address",
    },
    "zraft.cli.commands.cluster.lifecycle": {
        "INVITE_TIMEOUT_MS": "zraft.cli.commands.cluster.up:INVITE_TIMEOUT_MS",
        "Listen": "zraft.cli.commands.cluster.group:Listen",
        "observe": "zraft.cli.render.status:observe",
        "up": "zraft.cli.commands.cluster.up:up",
    },
    "zraft.cli.commands.completion": {
        "Moment": "CursorContext",
        "Word": "Completion",
    },
    "zraft.cli.commands.dashboard": {
        "LOOK_MS": "POLL_MS",
        "place_to_serve": "dashboard_address",
    },
    "zraft.cli.commands.explain": {
        "WITH_ERRORS": "ERROR_MODULES",
    },
    "zraft.cli.commands.fault": {
        "take_aim": "resolve_running",
        "told": "report_fault",
    },
    "zraft.cli.commands.key": {
        "close_to_others": "make_stdout_private",
    },
    "zraft.cli.commands.lab": {
        "Teacher": "LessonPresenter",
    },
    "zraft.cli.commands.lock.runner": {
        "say_who": "print_holder",
    },
    "zraft.cli.commands.logs": {
        "FOLD_EVERY_NS": "zraft.cli.render.logs:FOLD_EVERY_NS",
        "Story": "zraft.cli.render.logs:LogPrinter",
        "short_name": "zraft.cli.render.logs:short_name",
    },
    "zraft.cli.commands.node.inspect": {
        "Disk": "MemberDirectoryView",
    },
    "zraft.cli.commands.node.lifecycle": {
        "measured": "zraft.cluster.failover:failover_timings",
    },
    "zraft.cli.commands.node.membership": {
        "Steps": "ProgressPrinter",
        "TOLD_EVERY_MS": "PRINT_EVERY_MS",
    },
    "zraft.cli.commands.recordings": {
        "MOST_EVENTS": "MAX_EVENTS",
        "Recording": "PageRecording",
    },
    "zraft.cli.commands.snapshot": {
        "Found": "SnapshotListing",
        "found_document": "snapshot_document",
    },
    "zraft.cli.commands.trace": {
        "Words": "StepDescriber",
        "picture": "timeline",
        "watching": "full_tracing",
    },
    "zraft.cli.errors": {
        "NO_ERRORS": "OTHER_EXIT_CODES",
    },
    "zraft.cli.render.entries": {
        "EntryWords": "EntryDescription",
    },
    "zraft.cli.render.verdict": {
        "say": "describe_operation",
    },
    "zraft.cli.targets": {
        "Aim": "ResolvedTargets",
        "aim": "resolve_targets",
    },
    "zraft.client.aio.waiter": {
        "AsyncInLine": "AsyncWaitQueueEntry",
    },
    "zraft.client.keepalive": {
        "Hold": "HeldLease",
    },
    "zraft.client.nodes": {
        "PATIENCE_MS": "SLOW_CONNECT_MS",
    },
    "zraft.client.outcomes": {
        "Case": "RequestContext",
    },
    "zraft.client.sync.waiter": {
        "InLine": "WaitQueueEntry",
    },
    "zraft.client.wait_queue": {
        "line_prefix": "recipe_prefix",
    },
    "zraft.cluster.backups": {
        "LOOKS": "READ_ATTEMPTS",
    },
    "zraft.cluster.catchup": {
        "CaughtUp": "CatchUpResult",
        "caught_up_lines": "zraft.cli.commands.node.lifecycle:caught_up_lines",
    },
    "zraft.cluster.conditions": {
        "comes_back": "may_recover",
        "who_leads": "leader_status",
    },
    "zraft.cluster.contexts": {
        "learn": "update_known",
    },
    "zraft.cluster.disks": {
        "LOOKS": "COPY_ATTEMPTS",
    },
    "zraft.cluster.failover": {
        "AT_ONCE": "MAX_OUTSTANDING",
        "Accepted": "AcceptedWrite",
    },
    "zraft.cluster.faults": {
        "VERB_MS": "REQUEST_TIMEOUT_MS",
    },
    "zraft.cluster.logs.heartbeats": {
        "Heartbeats": "HeartbeatClassifier",
    },
    "zraft.cluster.logs.remote": {
        "AT_ONCE": "MAX_REQUESTS_PER_READ",
    },
    "zraft.cluster.logs.request_trace": {
        "Step": "RequestStep",
        "journey": "request_steps",
    },
    "zraft.cluster.membership": {
        "Members": "MembershipOperation",
        "Named": "ConfiguredMember",
        "has": "has_member",
    },
    "zraft.cluster.provision.bootstrap": {
        "StandingBy": "JoinWaiter",
        "let_in": "authorize_hosts",
        "may_give_birth": "may_bootstrap",
    },
    "zraft.cluster.provision.join": {
        "AGAIN_MS": "RETRY_MS",
        "Joining": "JoinOperation",
    },
    "zraft.cluster.provision.join_listener": {
        "Doorstep": "JoinListener",
        "LOOK_MS": "POLL_MS",
    },
    "zraft.cluster.provision.keyring": {
        "let_in": "authorize_key",
    },
    "zraft.cluster.provision.rekey": {
        "ASIDE": "STAGING_DIRECTORY",
    },
    "zraft.cluster.refusals": {
        "check_place": "check_data_dir",
    },
    "zraft.cluster.restarts": {
        "Act": "ActFunction",
        "Rolling": "RollingRestart",
        "all_at_once": "kill_and_restart_all",
    },
    "zraft.cluster.supervisors.launch": {
        "Found": "SupervisorHandle",
        "Wish": "LaunchOptions",
        "make_room": "retire_supervisor",
    },
    "zraft.cluster.supervisors.ownership": {
        "NOBODY": "NO_OWNER",
    },
    "zraft.cluster.supervisors.remote": {
        "Asked": "HostRequests",
        "NOWHERE": "UNRESOLVED",
    },
    "zraft.cluster.up": {
        "ComingUp": "UpOperation",
    },
    "zraft.cluster.view": {
        "LOOK_MS": "POLL_MS",
    },
    "zraft.core.configuration": {
        "Configurations": "ConfigurationHistory",
        "Refusal": "ChangeRefusal",
    },
    "zraft.core.membership": {
        "FROM_ANYBODY": "FROM_NON_MEMBERS",
        "is_heard": "accepts_message",
    },
    "zraft.core.state": {
        "AskedRead": "ReadIndexRequest",
        "Attempt": "ElectionAttempt",
        "Leaving": "LeavingPeer",
    },
    "zraft.events": {
        "ABOUT_MESSAGES": "zraft.events.catalog:OPTIONAL_MESSAGE_FIELDS",
        "EVENTS": "zraft.events.catalog:EVENTS",
        "render_events_markdown": "zraft.events.catalog:render_events_markdown",
    },
    "zraft.events.histogram": {
        "Lengths": "DurationHistogram",
    },
    "zraft.events.spec": {
        "Report": "EventReporter",
    },
    "zraft.events.writer": {
        "Held": "PendingTraceLine",
        "Moment": "LineStamp",
    },
    "zraft.faults.kinds": {
        "SomeFrames": "ProbabilisticFault",
    },
    "zraft.faults.links": {
        "Fault": "LinkFault",
        "HeldFrames": "DelayedFrames",
        "Isolate": "IsolateFault",
        "Links": "LinkFaultSet",
    },
    "zraft.lab.core_world": {
        "Asked": "LabRequest",
        "Flight": "MessageInFlight",
        "Planned": "ScheduledAction",
        "Rule": "ActiveLabFault",
    },
    "zraft.lab.playground": {
        "Copy": "WorldCheckpoint",
        "Done": "PlaygroundResult",
        "MOST_COPIES": "MAX_CHECKPOINTS",
        "Told": "PlaygroundUpdate",
    },
    "zraft.lab.progress": {
        "Progress": "LabProgress",
    },
    "zraft.lab.real_world": {
        "LOOK_EVERY_MS": "POLL_MS",
    },
    "zraft.lab.runner": {
        "PATIENCE_MS": "EXPECT_TIMEOUT_MS",
        "Play": "LessonRun",
        "Played": "StepResult",
    },
    "zraft.lab.steps": {
        "Stage": "LessonStepper",
    },
    "zraft.lab.world": {
        "Bad": "LabFault",
        "Log": "NodeLog",
    },
    "zraft.machine.access": {
        "Grant": "KeyGrant",
    },
    "zraft.machine.base": {
        "at_once": "run_steps",
    },
    "zraft.machine.kv": {
        "MAX_EXPIRED": "zraft.machine.kv.store:MAX_EXPIRED",
        "MAX_EXPIRED_KEYS": "zraft.machine.kv.store:MAX_EXPIRED_KEYS",
        "MAX_PAST_STEPS": "zraft.machine.kv.store:MAX_UNDO_STEPS",
    },
    "zraft.machine.kv.commands": {
        "MAX_PAST_KEYS": "MAX_SCANNED_KEYS",
    },
    "zraft.machine.kv.history": {
        "Chapter": "Block",
        "Moment": "RevisionView",
    },
    "zraft.machine.kv.keyspace": {
        "CLEANED_AT_ONCE": "CLEANED_PER_COMMAND",
        "FREED_AT_ONCE_BYTES": "MIN_PIECEWISE_BYTES",
        "Keys": "Keyspace",
        "Past": "HistoricItem",
    },
    "zraft.machine.kv.snapshot": {
        "KEYS_AT_ONCE": "KEYS_PER_STEP",
        "Pace": "StepCounter",
        "SnapshotReader": "SnapshotDecoder",
    },
    "zraft.machine.kv.txn": {
        "Path": "Plan",
        "Run": "TxnRunner",
    },
    "zraft.machine.kv.watch": {
        "News": "ChangePage",
        "Watched": "Watchable",
        "news": "changes_after",
    },
    "zraft.machine.levels": {
        "Moving": "Relocatable",
        "Tended": "zraft.machine.kv.leases:LeaseStore",
    },
    "zraft.machine.objects.calls": {
        "is_accident": "is_unintended",
    },
    "zraft.machine.replica": {
        "Applying": "ApplyBatch",
    },
    "zraft.machine.session_ops": {
        "Terms": "SessionLimits",
    },
    "zraft.machine.sessions": {
        "Kept": "StoredResult",
        "Sessions": "SessionTable",
    },
    "zraft.node.admin.join": {
        "Asker": "ControlCaller",
        "Joining": "JoinHandler",
    },
    "zraft.node.admin.keys": {
        "KeyVerbs": "KeyHandler",
        "key_in": "parse_key_hex",
        "not_now": "temporary_refusal",
    },
    "zraft.node.admin.members": {
        "MemberVerbs": "MemberHandler",
        "id_in": "parse_member_id",
    },
    "zraft.node.admin.status": {
        "Counted": "CounterSource",
    },
    "zraft.node.clients": {
        "Polled": "zraft.transport.poller:Polled",
    },
    "zraft.node.discovery.address_book": {
        "LOOK_MS": "RELOAD_MS",
        "NUMBERS_MS": "RESOLVE_MS",
        "members_here": "local_members",
    },
    "zraft.node.discovery.gossip": {
        "Moves": "Gossip",
        "Tell": "SendHere",
    },
    "zraft.node.discovery.member_table": {
        "Whereabouts": "MemberTable",
    },
    "zraft.node.gc": {
        "FORGETS": "COST_DECAY",
    },
    "zraft.node.process": {
        "Kept": "RecoveredNode",
    },
    "zraft.node.server": {
        "Server": "zraft.node.server.server:Server",
    },
    "zraft.node.server.admission": {
        "Refusal": "AdmissionRefusal",
    },
    "zraft.node.server.digests": {
        "DigestWatch": "DigestChecker",
        "View": "CoreView",
    },
    "zraft.node.server.lessor": {
        "Upkeep": "Lessor",
    },
    "zraft.node.server.levels": {
        "Levels": "LevelUpgrader",
    },
    "zraft.node.server.proposals": {
        "Name": "SessionSequence",
        "Run": "ProposalBatch",
    },
    "zraft.node.server.reads": {
        "Asked": "ReadBatch",
        "Reading": "ReadQueue",
        "Told": "LeaderCommit",
    },
    "zraft.node.server.routing": {
        "GATHER_MS": "zraft.node.server.lessor:GATHER_MS",
        "MAX_GATHERED": "zraft.node.server.lessor:MAX_GATHERED",
        "Routing": "RequestRouter",
    },
    "zraft.node.server.snapshot_transfers": {
        "PATIENCE": "MAX_TIMEOUTS",
        "Receiving": "SnapshotReceiver",
        "Sending": "SnapshotSender",
    },
    "zraft.node.server.snapshots": {
        "Snapshots": "Snapshotter",
        "Taking": "PendingSnapshot",
    },
    "zraft.node.server.tickets": {
        "Place": "TicketState",
    },
    "zraft.node.server.turn": {
        "HAND_OVER_PATIENCE_MS": "HAND_OVER_TIMEOUT_MS",
        "OrderedStop": "GracefulStop",
        "STOP_PATIENCE_MS": "DRAIN_TIMEOUT_MS",
    },
    "zraft.node.server.watches": {
        "Found": "WatchReply",
        "Watching": "WatchRegistry",
    },
    "zraft.node.setup": {
        "Plan": "NodePlan",
    },
    "zraft.protocol.node": {
        "Answer": "zraft.protocol.client:Answer",
        "Code": "zraft.protocol.client:Code",
        "Consistency": "zraft.protocol.client:Consistency",
        "Flag": "zraft.protocol.client:Flag",
        "KeyLifeMs": "KeyLifetimeMs",
        "Natural": "zraft.protocol.client:Natural",
        "PROTOCOL_VERSION": "zraft.protocol.client:PROTOCOL_VERSION",
        "Part": "zraft.protocol.client:Part",
        "Reply": "zraft.protocol.client:Reply",
        "Request": "zraft.protocol.client:Request",
        "STALENESS_UNKNOWN_MS": "zraft.protocol.client:STALENESS_UNKNOWN_MS",
    },
    "zraft.protocol.request_ids": {
        "Name": "WriteId",
        "UNNAMED": "NO_WRITE_ID",
        "format_name": "format_write_id",
        "parse_name": "parse_write_id",
        "shown_id": "display_id",
    },
    "zraft.storage.backups": {
        "Note": "BackupOrigin",
        "blaming": "as_backup_error",
    },
    "zraft.storage.batch": {
        "Damage": "BatchDamage",
        "judge": "classify_damage",
    },
    "zraft.storage.files": {
        "refused": "io_error",
    },
    "zraft.storage.inspection": {
        "Damage": "LogDamage",
        "LOOKS": "MAX_READ_ATTEMPTS",
        "LogFacts": "LogSummary",
        "Place": "EntryLocation",
        "SegmentFacts": "SegmentSummary",
    },
    "zraft.storage.log_files": {
        "LogSteps": "WalFiles",
    },
    "zraft.storage.snapshots": {
        "INCOMING_NAME": "zraft.storage.snapshots.store:INCOMING_NAME",
        "Incoming": "zraft.storage.snapshots.store:IncomingSnapshot",
        "IncomingKey": "zraft.storage.snapshots.store:IncomingKey",
        "Publish": "zraft.storage.snapshots.store:Publish",
        "SnapshotStore": "zraft.storage.snapshots.store:SnapshotStore",
        "SnapshotWriter": "zraft.storage.snapshots.store:SnapshotWriter",
        "WRITING_NAME": "zraft.storage.snapshots.store:WRITING_NAME",
    },
    "zraft.storage.survivors": {
        "Finding": "SurvivorComparison",
    },
    "zraft.system.interrupts": {
        "ENDING": "TERMINATING_SIGNALS",
    },
    "zraft.testing.checker.problem": {
        "Level": "SearchLevel",
    },
    "zraft.testing.checker.search": {
        "LOOK_EVERY": "CLOCK_CHECK_EVERY",
    },
    "zraft.testing.checker.store": {
        "MAX_COMPLAINTS": "MAX_VIOLATIONS",
    },
    "zraft.testing.checker.store_history": {
        "Heard": "WatchResponse",
        "Held": "Ownership",
    },
    "zraft.testing.checker.violation": {
        "Complaint": "StoreViolation",
    },
    "zraft.testing.kv_workload": {
        "StoreUser": "TxnGenerator",
    },
    "zraft.testing.live.load": {
        "Call": "PendingOperation",
        "Caller": "LoadClient",
        "Load": "RegisterLoad",
        "TELL_EVERY_MS": "REPORT_EVERY_MS",
    },
    "zraft.testing.live.nemesis": {
        "PILING": "OVERLAPPING",
    },
    "zraft.testing.live.operations": {
        "Membership": "MembershipNemesis",
        "Snapshot": "SnapshotNemesis",
        "Transfer": "TransferNemesis",
    },
    "zraft.testing.live.recipe_load": {
        "Holder": "LockUser",
        "Worker": "QueueUser",
    },
    "zraft.testing.live.recorded": {
        "Asked": "Invocation",
    },
    "zraft.testing.live.runner": {
        "Progress": "RunProgress",
        "TELL_EVERY_MS": "REPORT_EVERY_MS",
        "WHOLE_MS": "RECOVERY_MS",
    },
    "zraft.testing.live.store_load": {
        "PATIENCE_S": "SINGLE_NODE_TIMEOUT_S",
        "Recorder": "StoreHistoryWriter",
        "Watcher": "WatchClient",
        "Writer": "TxnClient",
    },
    "zraft.testing.live.target": {
        "Field": "TargetCluster",
        "Strike": "InjectedFault",
    },
    "zraft.testing.live.workloads": {
        "JUDGE_MS": "CHECK_TIMEOUT_MS",
    },
    "zraft.testing.rng": {
        "Draws": "RandomStream",
    },
    "zraft.testing.sim.campaign": {
        "Progress": "CampaignProgress",
        "Worker": "CampaignWorker",
    },
    "zraft.testing.sim.checks.committed_log": {
        "Canon": "CommittedLog",
    },
    "zraft.testing.sim.checks.history": {
        "History": "HistoryChecks",
        "Operation": "SimOperation",
    },
    "zraft.testing.sim.checks.invariants": {
        "Memory": "MemberPromises",
        "View": "ObservedNode",
    },
    "zraft.testing.sim.checks.linearizability": {
        "judge": "check_linearizable",
        "judge_store": "check_store_history",
        "to_judged": "to_history_operation",
    },
    "zraft.testing.sim.checks.sessions": {
        "Word": "ExpectedResolution",
    },
    "zraft.testing.sim.checks.snapshots": {
        "SnapshotWatch": "SnapshotChecks",
    },
    "zraft.testing.sim.checks.user_machine": {
        "OwnHistory": "UserMachineChecks",
    },
    "zraft.testing.sim.clients": {
        "COUNTED": "zraft.testing.sim.clients.kv:COUNTED",
        "KINDS": "zraft.testing.sim.clients.kv:KINDS",
        "LEASED": "zraft.testing.sim.clients.kv:LEASED",
        "LEASE_MS": "zraft.testing.sim.clients.kv:LEASE_MS",
        "SimClient": "zraft.testing.sim.clients.kv:SimClient",
    },
    "zraft.testing.sim.clients.lock": {
        "Ask": "LockRequest",
        "LINE": "LIST_WAITERS",
    },
    "zraft.testing.sim.clients.session_use": {
        "IMPATIENT": "CHANCE_RESEND",
        "MAX_ASKED": "MAX_RESOLVE_RETRIES",
        "Question": "ResolveRequest",
        "SessionUse": "SessionOperations",
    },
    "zraft.testing.sim.clients.store": {
        "Watcher": "SimWatcher",
        "Writer": "SimWriter",
    },
    "zraft.testing.sim.clients.user_calls": {
        "Requests": "RequestGenerator",
    },
    "zraft.testing.sim.clients.user_machine": {
        "OwnClient": "UserMachineClient",
    },
    "zraft.testing.sim.env.core": {
        "WatchedRaft": "ObservedRaft",
    },
    "zraft.testing.sim.env.crash_trigger": {
        "Fuse": "CrashTrigger",
    },
    "zraft.testing.sim.env.discovery": {
        "Finding": "SimDiscovery",
        "Guide": "NodeDiscovery",
        "SimBook": "SimAddressBook",
    },
    "zraft.testing.sim.env.network": {
        "Cargo": "FrameInFlight",
    },
    "zraft.testing.sim.env.node": {
        "Outside": "WorldCallbacks",
    },
    "zraft.testing.sim.env.scheduler": {
        "Agenda": "Scheduler",
    },
    "zraft.testing.sim.env.topology": {
        "Places": "Topology",
    },
    "zraft.testing.sim.faults.hosts": {
        "Cut": "HostCut",
        "UNHEARD_US": "ACK_TIMEOUT_US",
    },
    "zraft.testing.sim.faults.nemesis": {
        "IMPATIENT": "CHANCE_SECOND_STOP",
        "Nemesis": "SimNemesis",
        "PATIENCE_US": "SECOND_STOP_US",
    },
    "zraft.testing.sim.faults.operators": {
        "SLEEP_GAP_US": "STALE_GAP_US",
    },
    "zraft.testing.sim.faults.stale_members": {
        "LOOK_US": "POLL_US",
        "Sleepers": "StaleMembers",
    },
    "zraft.testing.sim.listener": {
        "Life": "ProcessEvent",
    },
    "zraft.testing.sim.runner": {
        "BREAKS": "BUG_ERRORS",
        "FINDS_US": "DISCOVERY_US",
    },
    "zraft.testing.zoo.node_bugs": {
        "begin_anew": "begin_without_dedup",
        "tell_newest": "report_newest_digest",
    },
    "zraft.testing.zoo.store_bugs": {
        "news_of_what_is_left": "skip_compacted",
        "news_one_for_each_revision": "one_event_per_revision",
        "news_with_the_last": "repeat_last_revision",
        "with_tokens_of_the_line": "tokens_from_queue_length",
    },
    "zraft.topology.hostnames": {
        "is_name": "is_hostname",
        "is_number": "is_ip_address",
        "keep_numbers": "update_cached_ips",
        "read_numbers": "read_cached_ips",
    },
    "zraft.topology.paths": {
        "EVERYWHERE": "ALL_INTERFACES",
        "renew_numbers": "refresh_cached_ips",
    },
    "zraft.topology.resolver": {
        "Lookups": "ThreadedResolver",
        "fresh_numbers": "fresh_ips",
    },
    "zraft.transport.bind": {
        "BIND_PATIENCE_MS": "BIND_TIMEOUT_MS",
    },
    "zraft.transport.control": {
        "LOOK_AFTER_MS": "PROBE_AFTER_MS",
        "Question": "PendingRequests",
        "Running": "RunningSupervisor",
    },
    "zraft.transport.distances": {
        "Distance": "LatencySample",
        "Distances": "PeerLatencies",
        "KEPT": "MAX_SAMPLES",
    },
    "zraft.transport.filter": {
        "Refused": "DroppedFrame",
    },
    "zraft.transport.frames": {
        "Owner": "SocketOwner",
    },
    "zraft.transport.gate": {
        "Gate": "ZapHandler",
        "Trust": "Credentials",
    },
    "zraft.transport.lanes": {
        "OWED_MS": "ACK_DELAY_MS",
        "UNHEARD_MS": "ACK_TIMEOUT_MS",
    },
    "zraft.transport.reports": {
        "Allowance": "TokenBucket",
        "Frame": "FrameInfo",
        "Garbage": "InvalidFrameCounter",
        "RolledBack": "RollbackRecord",
        "Strangers": "PeerObserver",
        "Trace": "FrameTracer",
    },
    "zraft.transport.tcp": {
        "leads_nowhere": "is_unresolved",
    },
    "zraft.web.app": {
        "OnlyOurNames": "HostHeaderCheck",
    },
    "zraft.web.feed": {
        "MOMENT": "STATE_FIELDS",
        "UNTOLD": "OMITTED_EVENTS",
    },
    "zraft.web.metrics": {
        "NUMBERS": "NODE_METRICS",
        "Number": "NodeMetric",
        "PEER_NUMBERS": "PEER_METRICS",
        "PeerNumber": "PeerMetric",
        "Sight": "HostCollector",
    },
    "zraft.web.page": {
        "Page": "DashboardRoutes",
        "Story": "EventStream",
    },
    "zraft.web.poller": {
        "Host": "HostSample",
        "Watch": "HostPoller",
    },
    "zraft.web.recent": {
        "Recent": "CachedCall",
    },
    "zraft.web.sampler": {
        "Sieve": "TraceSampler",
    },
    "zraft.web.server": {
        "Server": "HttpServer",
    },
    "zraft.web.texts": {
        "MOST": "MAX_ENTRIES_PER_READ",
    },
    "zraft.web.tokens": {
        "Door": "DashboardTokens",
        "Right": "Permission",
        "door_file": "tokens_file",
        "make_door": "make_tokens",
        "read_door": "read_tokens",
    },
    "zraft.web.verbs": {
        "Done": "DashboardResult",
        "MOST_CHARACTERS": "MAX_CHARACTERS",
        "Wish": "DashboardAction",
        "carry_out": "perform_action",
    },
    "zraft_supervisor.__main__": {
        "take_place": "lock_cluster_dirs",
    },
    "zraft_supervisor.control": {
        "Asker": "Requester",
    },
    "zraft_supervisor.creation": {
        "moved": "update_address",
        "with_place": "with_address",
    },
    "zraft_supervisor.disk_retry": {
        "Patience": "DiskRetry",
    },
    "zraft_supervisor.faults": {
        "FaultBook": "FaultRegistry",
        "facts": "event_fields",
    },
    "zraft_supervisor.fleet": {
        "Node": "SupervisedNode",
        "PAUSE_LOOK_MS": "PAUSE_POLL_MS",
    },
    "zraft_supervisor.helpers": {
        "SAID_BYTES": "STDERR_TAIL_BYTES",
    },
    "zraft_supervisor.inviting": {
        "CALL_MS": "HELLO_TIMEOUT_MS",
        "LOOK_MS": "POLL_MS",
    },
    "zraft_supervisor.layout": {
        "Place": "ClusterDirs",
        "make_place": "make_cluster_dirs",
    },
    "zraft_supervisor.listener": {
        "CALL_MS": "HELLO_TIMEOUT_MS",
        "Door": "TcpListener",
    },
    "zraft_supervisor.members": {
        "How": "Departure",
        "settle": "archive_former",
    },
    "zraft_supervisor.process": {
        "FOREIGN_LOOK_MS": "FOREIGN_POLL_MS",
        "LookAgain": "RecheckLock",
        "Send": "SendSignal",
    },
    "zraft_supervisor.requests": {
        "DEADLY": "KILL_SIGNALS",
    },
    "zraft_supervisor.supervisor": {
        "LOOK_MS": "KNOWN_POLL_MS",
        "Waiting": "WaitingRequest",
    },
}
"""By today's module: each name that it has lost → `new_name` there, or `module:name`."""
