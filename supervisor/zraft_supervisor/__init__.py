"""The supervisor: spawns, watches, breaks and repairs the nodes of a cluster."""

import zraft  # noqa: F401  # its import hook serves this package's old paths too
