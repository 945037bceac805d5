"""The reference of the Python API: which name is on which page. mkdocstrings renders them."""

from __future__ import annotations

import pkgutil
import re
from typing import NamedTuple

import zraft
from zraft.cluster import control


class Topic(NamedTuple):
    """A page of the reference."""

    title: str
    about: str
    modules: str  # a pattern for the modules that define its names
    first: str  # the names that open it; the others follow alphabetically


TOPICS = {
    "client": Topic(
        "Client",
        "Connect to a cluster, and send requests ([guide](../guide/python.md)).",
        r"client\.(sync\.(client|requests)|values\.(results|deprecated)|engine)|protocol\.client"
        r"|machine\.session_ops",
        "Client Session Repeat Answer",
    ),
    "store": Topic(
        "Key-value store",
        "`client.kv`, with transactions, watches and leases ([guide](../guide/store.md)).",
        r"client\.(sync\.(kv|leases)|values\.transactions)|machine\.kv",
        "KvClient KeyValue Event Lease Transaction Conditions Branch",
    ),
    "recipes": Topic(
        "Locks and recipes",
        "[Locks, elections](../guide/locks.md) and [other recipes](../guide/recipes.md). "
        "The methods of a client make them: `client.lock(name)`.",
        r"client\.(sync|cache|holding)",
        "Lock Election LeaderJob Semaphore ReadWriteLock Queue Delivery",
    ),
    "asyncio": Topic(
        "asyncio", "The same client, store and recipes, for asyncio.", r"client\.aio", "AsyncClient"
    ),
    "machines": Topic(
        "Objects and state machines",
        "Replicate [a class](../guide/objects.md), or "
        "[a state machine](../guide/state-machines.md) of your own.",
        "machine",
        "Replicated Database command query StateMachine DurableMachine",
    ),
    "clusters": Topic(
        "Clusters",
        "Start and stop clusters, kill nodes, and "
        "[add or remove them](../guide/membership.md#add-and-remove-nodes-from-python).",
        r"local|cluster\.(?!injection)",
        "start LocalCluster Cluster",
    ),
    "faults": Topic(
        "Faults and tests",
        "`cluster.faults` breaks [links, disks, clocks](../guide/faults.md) and "
        "[calls](../guide/call-faults.md). The [pytest plugin](../guide/pytest.md) checks results.",
        r"cluster\.injection|protocol|checked",
        "Faults FaultView",
    ),
    "errors": Topic(
        "Errors",
        "What zraft raises. Commands turn these into [exit codes](../EXIT-CODES.md).",
        "errors",
        "ZraftError RequestError Unavailable OutcomeUnknown",
    ),
}
"""A name goes to the first topic that fits."""

CONSTRUCTED = {"zraft.Client", "zraft.AsyncClient", "zraft.CommandError"}
"""The classes whose constructors programs call. zraft makes the other objects."""


def public_paths() -> list[str]:
    """Return the import path of each class and function of the reference."""
    paths = [f"zraft.{name}" for name in zraft.__all__]
    paths += [f"{control.__name__}.{name}" for name in control.__all__ if name not in zraft.__all__]
    paths.append("zraft.checked.CheckedCluster")
    return [
        path
        for path in paths
        if callable(pkgutil.resolve_name(path)) and _module_of(path) != "builtins"
    ]


def pages() -> dict[str, str]:
    """Return the index and the page of each topic, by their paths in the site."""
    paths = public_paths()
    aliases = [path for path in paths if not path.endswith(f".{_name_of(path)}")]
    index = ["# Python API", f"The public names of version {zraft.__version__}, by topic."]
    texts = {}
    for page, topic in TOPICS.items():
        first = [f"zraft.{name}" for name in topic.first.split()]
        own = [path for path in paths if _page_of(path) == page and path not in aliases]
        own = [*dict.fromkeys(first + own)]
        texts[f"api/{page}.md"] = "\n\n".join([f"# {topic.title}", topic.about, *map(_block, own)])
        links = ", ".join(f"[`{_name_of(path)}`][{path}]" for path in own)
        index += [f"## [{topic.title}]({page}.md)", topic.about, links]
    index += ["## Earlier names", "These still work."]
    index += [f"- `{path}` is [`zraft.{_name_of(path)}`][]" for path in aliases]
    return {"api/index.md": "\n\n".join(index), **texts}


def _module_of(path: str) -> str:
    """Return the module that defines a name. A type alias does not know its own."""
    return zraft._LAZY.get(path.removeprefix("zraft.")) or pkgutil.resolve_name(path).__module__


def _name_of(path: str) -> str:
    value = pkgutil.resolve_name(path)
    return value.__name__ if isinstance(value, type) else path.rpartition(".")[2]


def _page_of(path: str) -> str:
    module = _module_of(path).removeprefix("zraft.")
    for page, topic in TOPICS.items():
        if re.match(topic.modules, module):
            return page
    raise LookupError(f"{path} is on no page: add {module} to a topic in {__file__}")


def _block(path: str) -> str:
    """Return the instruction for mkdocstrings."""
    if path in CONSTRUCTED:
        return f"::: {path}\n    options: {{merge_init_into_class: true}}"
    if _page_of(path) == "errors":  # or each would repeat the members of ZraftError
        return f"::: {path}\n    options: {{inherited_members: false}}"
    return f"::: {path}"
