"""Where the modules and names of released versions are today. `zraft._compat` serves them."""

MODULES = {
    "zraft.addresses": "zraft.topology.addresses",
    "zraft.client.aio_kv": "zraft.client.aio.kv",
    "zraft.client.aio_named": "zraft.client.aio.requests",
    "zraft.client.conditions": "zraft.cluster.conditions",
    "zraft.client.control": "zraft.cluster.control",
    "zraft.client.faults": "zraft.cluster.faults",
    "zraft.client.kv": "zraft.client.sync.kv",
    "zraft.client.leading": "zraft.cluster.leadership",
    "zraft.client.listing": "zraft.cluster.listing",
    "zraft.client.members": "zraft.cluster.membership",
    "zraft.client.named": "zraft.client.sync.requests",
    "zraft.client.restarts": "zraft.cluster.restarts",
    "zraft.client.up": "zraft.cluster.up",
    "zraft.client.view": "zraft.cluster.view",
    "zraft.core.changes": "zraft.core.configuration",
    "zraft.core.configurations": "zraft.core.configuration",
    "zraft.durations": "zraft.events.histogram",
    "zraft.event_spec": "zraft.events.spec",
    "zraft.events_core": "zraft.events.core",
    "zraft.interrupts": "zraft.system.interrupts",
    "zraft.keys": "zraft.topology.keys",
    "zraft.lookups": "zraft.topology.resolver",
    "zraft.names": "zraft.topology.hostnames",
    "zraft.node.signals": "zraft.system.signals",
    "zraft.paths": "zraft.topology.paths",
    "zraft.procfs": "zraft.system.procfs",
    "zraft.telemetry": "zraft.events.writer",
    "zraft.testing.compact": "zraft.testing.bare.notation",
    "zraft.testing.core_cluster": "zraft.testing.bare.core_cluster",
    "zraft.testing.core_disk": "zraft.testing.bare.core_disk",
    "zraft.testing.interaction": "zraft.testing.bare.interaction",
    "zraft.testing.safety": "zraft.testing.bare.safety",
    "zraft.testing.solo": "zraft.testing.bare.one_core",
}
"""Old import path → today's."""

NAMES: dict[str, dict[str, str]] = {
    "zraft.events": {
        "ABOUT_MESSAGES": "zraft.events.catalog:ABOUT_MESSAGES",
        "EVENTS": "zraft.events.catalog:EVENTS",
        "render_events_markdown": "zraft.events.catalog:render_events_markdown",
    },
}
"""By today's module: each name that it has lost → `new_name` there, or `module:name`."""
