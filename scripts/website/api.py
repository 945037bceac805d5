"""The reference of the Python API: which name is on which page. mkdocstrings renders them."""

import pkgutil
import re
import sqlite3
from typing import NamedTuple

import zraft
import zraft.sqlite
from zraft.cluster import control


class Topic(NamedTuple):
    """A page of the reference."""

    title: str
    about: str
    modules: str  # a pattern for the modules that define its names
    everyday: str  # the names that open it; the others follow as the low level


TOPICS = {
    "client": Topic(
        "Client",
        "Connect to a cluster, and send requests ([guide](../build/python.md)).",
        r"client\.(sync\.(client|requests)|values\.results|engine)|protocol\.client"
        r"|machine\.session_ops",
        "Client",
    ),
    "store": Topic(
        "Key-value store",
        "`client.kv`, with transactions, watches and leases ([guide](../build/store.md)).",
        r"client\.(sync\.(kv|leases)|values\.(transactions|key_ranges))|machine\.kv",
        "KvClient KeyValue Event Lease Transaction Branch TxnResult PutResult IncrResult",
    ),
    "recipes": Topic(
        "Locks and recipes",
        "[Locks, elections](../build/locks.md), [job queues](../build/queues.md) and "
        "[other recipes](../build/locks.md#limit-concurrency-semaphores-and-read-write-locks). "
        "The methods of a client make them: `client.lock(name)`.",
        r"client\.(sync|cache|recipes|values\.job_info)",
        "Lock Election LeaderJob Semaphore ReadWriteLock Queue QueueWorker Delivery "
        "Schedule Cache Counter "
        "JobId JobInfo QueueCounts Barrier DoubleBarrier Party Participant",
    ),
    "asyncio": Topic(
        "asyncio",
        "The same client, store and recipes, for asyncio.",
        r"client\.aio",
        "AsyncClient AsyncKvClient AsyncLease AsyncTransaction AsyncLock AsyncElection "
        "AsyncLeaderJob AsyncSemaphore AsyncReadWriteLock AsyncQueue AsyncQueueWorker "
        "AsyncDelivery AsyncCounter "
        "AsyncBarrier AsyncDoubleBarrier AsyncParty",
    ),
    "machines": Topic(
        "Objects and state machines",
        "Replicate [a class](../build/classes.md), or "
        "[a state machine](../build/classes.md#write-a-custom-state-machine) of your own.",
        "machine",
        "Replicated Database command query Ctx DatabaseConnection DatabaseCursor AsyncProxy",
    ),
    "clusters": Topic(
        "Clusters",
        "Start and stop clusters, kill nodes, and "
        "[add or remove them](../operate/running.md#add-and-remove-nodes-from-python).",
        r"local|cluster\.(?!faults)",
        "start LocalCluster",
    ),
    "faults": Topic(
        "Faults and tests",
        "`cluster.faults` breaks [links, disks, clocks](../test/faults.md) and "
        "[calls](../test/bugs.md#inject-one-fault-into-a-call). "
        "The [pytest plugin](../test/bugs.md#test-with-pytest) checks results.",
        r"cluster\.faults|protocol|checked",
        "Faults FaultView checked.CheckedCluster",
    ),
    "errors": Topic(
        "Errors",
        "What zraft raises. Commands turn these into [exit codes](../reference/exit-codes.md).",
        "errors",
        "ZraftError RequestError Unavailable Busy OutcomeUnknown InvalidCommand PermissionDenied "
        "NotRunning NotFound Full Compacted Conflict LockBusy LockLost TimedOut",
    ),
}
"""A name goes to the first topic that fits."""


class Members(NamedTuple):
    """The members of a class that has both levels, in the order of the page."""

    everyday: str
    low_level: str


_CLIENT = Members(
    "kv timeout is_closed lock election proxy watch cache queue queues lease "
    "semaphore rwlock counter "
    "barrier double_barrier party close",
    "once session repeat resolve idempotent command query watch_query noop call subscribe sleep "
    "outstanding",
)
_STORE = Members(
    "get put delete incr cas txn scan count watch",
    "entry compare_and_set delete_entry transact pages changes grant renew revoke lease leases "
    "compact",
)
MEMBERS = {
    "zraft.Client": _CLIENT._replace(low_level=f"{_CLIENT.low_level} submit wait"),
    "zraft.AsyncClient": _CLIENT,
    "zraft.KvClient": _STORE,
    "zraft.AsyncKvClient": _STORE,
}

LOW_LEVEL = "## Low level\n\nMost programs need nothing from here to the end of the page."

CONSTRUCTED = {"zraft.Client", "zraft.AsyncClient", "zraft.CommandError"}
"""The classes whose constructors programs call. zraft makes the other objects."""

SQLITE_ABOUT = (
    "The interface of `sqlite3`, for a database in the cluster ([guide](../build/sqlite.md))."
)
PUBLIC_NAMES: list[str] = vars(zraft)["__all__"]


def public_paths() -> list[str]:
    """Return the import path of each class and function of the reference."""
    paths = [f"zraft.{name}" for name in PUBLIC_NAMES]
    paths += [f"{control.__name__}.{name}" for name in control.__all__ if name not in PUBLIC_NAMES]
    paths.append("zraft.checked.CheckedCluster")
    return [
        path
        for path in paths
        if callable(pkgutil.resolve_name(path)) and _module_of(path) != "builtins"
    ]


def pages() -> dict[str, str]:
    """Return the index and the page of each topic, by their paths in the site."""
    paths = public_paths()
    index = [
        "# Python API",
        f"The public names of version {zraft.__version__}, by topic.",
        "Each page begins with the everyday API. The low level offers more control and detail.",
    ]
    texts = {}
    for page, topic in TOPICS.items():
        everyday = [f"zraft.{name}" for name in topic.everyday.split()]
        own = [path for path in paths if _page_of(path) == page]
        rest = [path for path in own if path not in everyday]
        blocks = [*map(_block, everyday), LOW_LEVEL, *_low_members(everyday), *map(_block, rest)]
        texts[f"api/{page}.md"] = "\n\n".join([f"# {topic.title}", topic.about, *blocks])
        index += [f"## [{topic.title}]({page}.md)", topic.about]
        index += [
            f"**Everyday:** {_links(everyday)}",
            f"[Low level]({page}.md#low-level): {_links(rest)}",
        ]
    texts["api/sqlite.md"] = _sqlite_page()
    index += ["## [zraft.sqlite](sqlite.md)", SQLITE_ABOUT, _links(_sqlite_paths())]
    return {"api/index.md": "\n\n".join(index), **texts}


def _sqlite_paths() -> list[str]:
    """Return what `zraft.sqlite` exports and does not take from `sqlite3`, `connect` first."""
    own = [name for name in zraft.sqlite.__all__ if not _is_as_in_sqlite3(name)]
    own.sort(key=lambda name: (name != "connect", not callable(getattr(zraft.sqlite, name))))
    return [f"zraft.sqlite.{name}" for name in own]


def _is_as_in_sqlite3(name: str) -> bool:
    if name.isupper():  # an older `sqlite3` lacks some constants
        return True
    return getattr(zraft.sqlite, name) is getattr(sqlite3, name, None)


def _sqlite_page() -> str:
    return "\n\n".join(
        [
            "# zraft.sqlite",
            SQLITE_ABOUT,
            *(f"::: {path}" for path in _sqlite_paths()),
            "## As in sqlite3",
            "These names, and all that begin with `SQLITE_`, mean what they do in `sqlite3`:",
            ", ".join(f"`{name}`" for name in zraft.sqlite.__all__ if _is_as_in_sqlite3(name)),
        ]
    )


def _module_of(path: str) -> str:
    """Return the module that defines a name."""
    return str(pkgutil.resolve_name(path).__module__)


def _name_of(path: str) -> str:
    value = pkgutil.resolve_name(path)
    return value.__name__ if isinstance(value, type) else path.rpartition(".")[2]


def _page_of(path: str) -> str:
    module = _module_of(path).removeprefix("zraft.")
    for page, topic in TOPICS.items():
        if re.match(topic.modules, module):
            return page
    raise LookupError(f"{path} is on no page: add {module} to a topic in {__file__}")


def _links(paths: list[str]) -> str:
    return ", ".join(f"[`{_name_of(path)}`][{path}]" for path in paths)


def _block(path: str) -> str:
    """Return the instruction for mkdocstrings."""
    options = []
    if path in MEMBERS:
        options.append(f"members: {MEMBERS[path].everyday.split()}")
    if path in CONSTRUCTED:
        options.append("merge_init_into_class: true")
    elif _page_of(path) == "errors":  # or each would repeat the members of ZraftError
        options.append("inherited_members: false")
    return f"::: {path}\n    options: {{{', '.join(options)}}}"


def _low_members(paths: list[str]) -> list[str]:
    """Return the instructions for the members that `_block` leaves out of these classes."""
    return [
        f"::: {path}.{name}\n    options: {{heading_level: 3}}"
        for path in paths
        if path in MEMBERS
        for name in MEMBERS[path].low_level.split()
    ]
