"""Import paths of earlier releases: an import hook serves them from where the code is today."""

from __future__ import annotations

import sys
import warnings
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

MODULES = {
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
    "zraft.testing.compact": "zraft.testing.bare.notation",
    "zraft.testing.core_cluster": "zraft.testing.bare.core_cluster",
    "zraft.testing.core_disk": "zraft.testing.bare.core_disk",
    "zraft.testing.interaction": "zraft.testing.bare.interaction",
    "zraft.testing.safety": "zraft.testing.bare.safety",
    "zraft.testing.solo": "zraft.testing.bare.one_core",
}
"""Old path → today's."""


class MovedModules:
    """The finder and loader. It stands last in `sys.meta_path`, so other imports pay nothing."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        """Claim the old paths."""
        return ModuleSpec(name, self) if name in MODULES else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python make an empty module, which `exec_module` replaces."""

    def exec_module(self, module: ModuleType) -> None:
        """Make the old path a second name of today's module, so that both have the same classes."""
        old, new = module.__name__, MODULES[module.__name__]
        warnings.warn(f"{old} has moved: import {new}", DeprecationWarning, stacklevel=2)
        sys.modules[old] = import_module(new)
