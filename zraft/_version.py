"""The version of zraft: the only place that defines it; the build and `zraft version` read it."""

__version__ = "0.15.0"
