"""The asyncio client. Everything but `client` is also the source of the blocking one."""

from importlib import import_module

_OF_0_1_0 = {"AsyncClient": "zraft.client.aio.client"}


def __getattr__(name: str) -> object:
    """Import what this was a module for in 0.1.0, when it is first used."""
    if name not in _OF_0_1_0:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_OF_0_1_0[name]), name)
