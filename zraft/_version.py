"""The version of zraft: the only place that defines it; the build and `zraft version` read it."""

__version__ = "0.16.0"

LAST_RELEASE = "0.15.0"
"""The oldest version whose nodes and clients work with this one's, as a rolling upgrade needs."""
