"""Compares the classes that are installed on this host with those that the log has recorded.

This imports the user's code, so it runs only in the child process of `class_check`.
"""

from __future__ import annotations

import os
import sys
import warnings
from collections.abc import Container, Iterable, Mapping
from contextlib import closing, suppress
from importlib.machinery import ModuleSpec, SourceFileLoader
from pathlib import Path
from typing import TYPE_CHECKING, cast

import msgspec

from zraft.advice import suggest
from zraft.cluster.code.checks import refuse_import_faults
from zraft.cluster.code.edits import check_only_adds, check_same_python, code_changes
from zraft.cluster.code.import_watch import ImportWatch
from zraft.cluster.connect.supervisors.record import recorded_config
from zraft.cluster.connect.view import ClusterView, load_access_file
from zraft.config import Machine
from zraft.errors import ConfigError, LevelError
from zraft.machine.base import StateMachine
from zraft.machine.build import Build
from zraft.machine.durable.contract import DurableMachine
from zraft.machine.levels import NEWEST, ClassVersion
from zraft.machine.load import directory_of, make_machine
from zraft.machine.object_settings import load_with_build
from zraft.machine.objects.fields import changed_layout
from zraft.machine.objects.machine import ObjectMachine
from zraft.machine.objects.schema import Initial, Node, decode_schema
from zraft.machine.objects.table import fingerprint_of
from zraft.machine.own_modules import imported_modules, namespace_of
from zraft.protocol.node import GetClasses, LoggedClasses
from zraft.protocol.supervisor import CheckClasses, ClassesReply
from zraft.text import printable
from zraft.topology.paths import read_cluster

if TYPE_CHECKING:  # importing SQLite would change the build
    from zraft.machine.database.machine import DatabaseMachine
_FIELD = "field "
_SCRIPTS = "scripts"
_SCALARS = {name: name for name in ("int", "float", "bool", "str", "bytes")} | {"none": "None"}
_COLLECTIONS = frozenset({"dict", "list", "set"})


def check_installed(
    directory: Path, request: CheckClasses, settings: Machine | None
) -> ClassesReply:
    """Load the classes of the cluster in `directory`, and describe them.

    Raises:
        ConfigError, LevelError: a node could not start with them (exit 78).
        ZraftError: the node that the request names does not answer.
    """
    cluster = read_cluster(directory)
    own_path = {os.path.realpath(entry) for entry in sys.path}  # loading adds to it
    settings = settings or recorded_config(cluster).machine
    watch = ImportWatch(settings)
    try:
        machine, kinds, build = load_with_build(settings)
    except ConfigError as error:
        error.why = "\n".join([error.why, *watch.faults([])])
        raise
    drop_stale_bytecode(build.modules)
    classes = {
        kind.__name__: cast(ObjectMachine, make_machine(kind, kind.__name__)) for kind in kinds
    }
    if isinstance(machine, ObjectMachine):
        classes[""] = machine
    import_faults = watch.faults([one.kind for one in classes.values()])
    if request.against and request.held:  # a deploy, which is the time to correct the code
        check_new_code(classes, import_faults)
    versions = []
    if request.against and (classes or not request.held):
        load_access_file(cluster.name, os.environ)
        with closing(ClusterView(directory, cluster, os.environ)) as view:
            reply = view.ask(request.against, GetClasses())
        assert isinstance(reply, LoggedClasses), f"not an answer about classes: {reply}"
        if not request.held:
            check_same_python(build, Build(reply.build))
        versions = [
            ClassVersion(logged.version, logged.commands, logged.schema, logged.name)
            for logged in reply.classes
        ]
        check_all_fit(classes, versions, held=request.held)
        for logged in reply.classes:
            check_layouts(classes[logged.name], logged.layouts)
        is_same_host = cluster.member(request.against) is not None
        changes = "" if request.held else code_changes(build, reply, is_same_host=is_same_host)
        if changes:
            check_only_adds(classes, reply.classes, changes)
            check_new_code(classes, import_faults)
    due = [
        (cast("DatabaseMachine", classes[logged.name]), logged.number)
        for logged in versions
        if isinstance(classes[logged.name], DurableMachine)
        and 0 < logged.number < classes[logged.name].newest_version
    ]
    return ClassesReply(
        build={**build.parts},
        shape=fingerprint_of(classes),
        borrowed=_borrowed([machine, *classes.values()], own_path),
        versions={name: one.newest_version for name, one in classes.items()},
        migrating=[one.kind.__name__ for one, version in due if version < one.last_script],
        is_ahead=any(one.needed_conversion(version) for one, version in due),
        directories=[*map(printable, watch.directories())],
        warnings=import_faults,
    )


def _borrowed(machines: Iterable[StateMachine], own_path: Container[str]) -> dict[str, str]:
    """Return the modules that this environment lacks, and that were found in another one.

    `machine.directory` names the environment in which a class was added, whatever was deployed
    since.
    """
    found = {}
    for machine in machines:
        directory = directory_of(machine)
        if Path(directory).name == "site-packages" and directory not in own_path:
            kind = machine.kind if isinstance(machine, ObjectMachine) else type(machine)
            found[kind.__module__] = directory
    return found


def check_new_code(classes: Mapping[str, ObjectMachine], import_faults: list[str]) -> None:
    """Raise ConfigError for what only code that the cluster runs already may do."""
    refuse_import_faults(import_faults)
    for one in classes.values():
        if isinstance(one, ObjectMachine):
            one.check_initial_values()


def check_all_fit(
    classes: Mapping[str, ObjectMachine], logged: Iterable[ClassVersion], *, held: bool
) -> None:
    """Raise one LevelError for all classes that do not fit, so that one edit can mend them."""
    errors = []
    for version in logged:
        try:
            check_fit(classes, version, held=held)
        except LevelError as error:
            errors.append(error)
    if len(errors) == 1:
        raise errors[0]
    if errors:
        raise LevelError(
            f"{len(errors)} classes do not fit the cluster",
            why="\n".join(f"{error.what}: {error.why}" for error in errors),
            try_=tuple(dict.fromkeys(step for error in errors for step in error.advice)),
        )


def check_fit(classes: Mapping[str, ObjectMachine], logged: ClassVersion, *, held: bool) -> None:
    """Raise LevelError, with advice for a cluster that still runs, unless a class fits the log."""
    machine = classes.get(logged.name)
    if machine is None:
        raise LevelError(
            f"the class {logged.name} is missing",
            why="the cluster holds its data, so it cannot be removed or renamed",
            try_=suggest("cluster up", object=f"MODULE:{logged.name}", on="that host"),
        )
    name = machine.kind.__name__
    try:
        machine.check(logged, held=True)
    except LevelError as error:
        installed = machine.describe_installed(machine.newest_version, NEWEST.number)
        lines = lines_to_keep(logged, installed)
        keep = "fields, migrations and versions stay, so keep these lines in the class:"
        undo = "undo that change; add a new field or a new migration instead"
        raise LevelError(
            f"{name} does not fit the cluster's data",
            why="\n".join([keep, *(f"    {line}" for line in lines)]) if lines else error.why,
            try_=() if lines else undo,
        ) from error
    try:
        machine.check(logged, held=held)
    except LevelError as error:
        raise LevelError(
            f"the commands of {name} have changed", why=error.why, try_=suggest("cluster deploy")
        ) from error


def check_layouts(machine: ObjectMachine, running: Mapping[str, bool]) -> None:
    """Raise LevelError if a field would be stored otherwise than by the class that runs."""
    for name, is_whole in machine.layouts.items():
        if running.get(name, is_whole) != is_whole:
            raise LevelError(
                f"{machine.kind.__name__} does not fit the cluster's data",
                why=changed_layout(name, was_whole=not is_whole),
                try_="undo that change; add a new field instead",
            )


def drop_stale_bytecode(module_names: Iterable[str]) -> None:
    """Delete the outdated caches of all that is imported of these modules' packages, if allowed.

    Python trusts a cache if the source has the same size, and the same time in whole seconds. Both
    hold if a script replaces a digit within one second, or if an archive gives all files one time.
    A node would then run the old code, while its build describes the new source.
    """
    packages = {name.partition(".")[0] for name in module_names}
    for name, module in imported_modules().items():
        spec = namespace_of(module).get("__spec__") if name.partition(".")[0] in packages else None
        if isinstance(spec, ModuleSpec) and isinstance(spec.loader, SourceFileLoader):
            with suppress(OSError):
                if spec.cached and _is_stale(spec.loader, Path(spec.cached)):
                    Path(spec.cached).unlink()


def _is_stale(loader: SourceFileLoader, cache: Path) -> bool:
    source = Path(loader.path)
    # Compiling large libraries takes many seconds. No tool can set a file's ctime back.
    if "site-packages" in source.parts and cache.stat().st_mtime_ns > source.stat().st_ctime_ns:
        return False
    with warnings.catch_warnings(action="ignore"):
        try:
            current = loader.source_to_code(loader.get_data(loader.path), loader.path)
        except SyntaxError:
            return True
        return loader.get_code(loader.name) != current


def lines_to_keep(logged: ClassVersion, installed: ClassVersion) -> list[str]:
    """Return what the installed class lacks of the logged one, as lines for its body.

    Fields, migrations and version numbers never go back, but the user's old file lacks the newer
    ones. The lines are rebuilt from the schema in the log, which knows types only by their
    structure.
    """
    if not logged.schema:
        return []
    schema = decode_schema(logged.schema)
    own = decode_schema(installed.schema).nodes
    lines = [
        _field_line(label.removeprefix(_FIELD), schema.nodes, part.node, schema.initial)
        for label, part in schema.nodes[-1].parts.items()
        if label.startswith(_FIELD) and label not in own[-1].parts
    ]
    scripts = _scripts(schema.nodes)
    lines += [
        f"{number}: {sql!r},  # in `schema`"
        for number, sql in scripts.items()
        if number not in _scripts(own)
    ]
    if logged.number > max([installed.number, *scripts]):
        lines.append(f"@zraft.command(version={logged.number})  # on one of the commands")
    return lines


def _scripts(nodes: list[Node]) -> dict[int, str]:
    return {
        int(number): (part.default or b"").decode()
        for node in nodes
        if node.kind == _SCRIPTS
        for number, part in node.parts.items()
    }


def _field_line(name: str, nodes: list[Node], position: int, initial: dict[str, Initial]) -> str:
    annotation = _annotation(nodes, position)
    if annotation and nodes[position].kind in _COLLECTIONS:
        return f"{name}: {annotation}"
    rows = initial[name].rows if name in initial else None
    if annotation and rows and (data := rows[0][1]) is not None:
        value = msgspec.msgpack.decode(data)
        if value is None or type(value).__name__ in _SCALARS:
            return f"{name}: {annotation} = {value!r}"
    return f"{name}: ...  # as the deployed class declares it"


def _annotation(nodes: list[Node], position: int) -> str:
    """Return a type as Python writes it; empty if that needs a name which only the source has."""
    node = nodes[position]
    if node.kind not in {*_COLLECTIONS, "union"}:
        return _SCALARS.get(node.kind, "")
    parts = [_annotation(nodes, part.node) for part in node.parts.values()]
    if not all(parts):
        return ""
    return " | ".join(parts) if node.kind == "union" else f"{node.kind}[{', '.join(parts)}]"
