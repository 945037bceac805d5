"""Prints what a version of zraft offers, as JSON. It runs with that version on PYTHONPATH.

Offered is what `zraft` and the other public modules define or export, what the manual and the
examples name, and whatever these return, hold or raise, however deep, and the enums that they take.
Any other module promises only that the names of its `__all__` can be imported.

Standard input has two lists: what looks like an import path in the manual, and more names to
describe, as `module:name`.
"""

import ast
import enum
import importlib
import inspect
import json
import pkgutil
import re
import sys
import textwrap
import warnings
from functools import cache
from pathlib import Path
from typing import get_args

import zraft
import zraft.errors

PROGRAMMED_AGAINST = (
    "zraft zraft.errors zraft.clock zraft.config zraft.checked zraft.local zraft.pytest_plugin"
    " zraft.sqlite zraft.client.control zraft.cluster.control"
    " zraft.testing.core_cluster zraft.testing.safety zraft.testing.solo zraft.testing.sim"
    " zraft.testing.bare.core_cluster zraft.testing.bare.one_core zraft.testing.bare.safety"
).split()
"""The modules that a manual has presented for use, and not to explain the design."""

PACKAGE = Path(zraft.__file__).parent

INTERNAL = {"zraft.core.state"}
"""Bare cores let tests look at this, but its layout is the core's own."""

DECLARED_INTERNAL = re.compile(r"^ *Internal:", re.MULTILINE)
"""A line in the docstring of a single class. So each release keeps its own declarations."""

MANY = 5  # arguments of a command that takes any number

PROTOCOLS = set(
    """__init__ __call__ __enter__ __exit__ __aenter__ __aexit__ __iter__ __aiter__ __next__
    __anext__ __await__ __getitem__ __len__ __contains__""".split()
)


def is_declared_internal(value):
    return inspect.isclass(value) and bool(DECLARED_INTERNAL.search(str(value.__doc__)))


def is_ours(value):
    module = getattr(value, "__module__", "")
    if is_declared_internal(value):
        return False
    return module.partition(".")[0] == "zraft" and module not in INTERNAL


def path_of(value):
    return f"{value.__module__}:{value.__qualname__}"


@cache
def imported_names(module):
    """Return the module of each name that a module imports, also for type checkers only."""
    tree = ast.parse(inspect.getsource(sys.modules[module]))
    imports = [node for node in ast.walk(tree) if isinstance(node, ast.ImportFrom)]
    return {one.asname or one.name: (i.module, one.name) for i in imports for one in i.names}


def classes_in(annotation, module):
    """Return zraft's classes that an annotation mentions, as a text or as an object."""
    if arguments := get_args(annotation):
        return [one for argument in arguments for one in classes_in(argument, module)]
    if inspect.isclass(annotation):
        return [annotation] if is_ours(annotation) else []
    found = []
    for name in re.findall(r"\w+", str(getattr(annotation, "__forward_arg__", annotation))):
        value = vars(sys.modules[module]).get(name)
        source, original = imported_names(module).get(name, ("", ""))
        if value is None and source.startswith("zraft"):
            value = getattr(importlib.import_module(source), original)
        candidates = [value, *getattr(value, "__args__", ())]  # through aliases
        found += [one for one in candidates if inspect.isclass(one) and is_ours(one)]
    return found


def attributes_of(cls):
    """Yield the name and type of each attribute that a class declares, or that __init__ sets."""
    yield from inspect.get_annotations(cls).items()
    init = vars(cls).get("__init__")
    if not inspect.isfunction(init) or not Path(init.__code__.co_filename).exists():
        return
    for node in ast.walk(ast.parse(textwrap.dedent(inspect.getsource(init)))):
        if isinstance(node, ast.Assign | ast.AnnAssign):
            made = getattr(node, "annotation", None) or getattr(node.value, "func", None)
            for target in ast.walk(node):
                if isinstance(target, ast.Attribute) and isinstance(target.ctx, ast.Store):
                    yield target.attr, ast.unparse(made) if made else ""


class Api:
    def __init__(self):
        self.classes, self.enums = {}, {}

    def add_enums(self, classes):
        for cls in classes:
            if issubclass(cls, enum.Enum):
                members = cls.__members__.items()  # with the aliases
                self.enums[path_of(cls)] = [
                    # A value that is a message may get other words.
                    name if " " in str(one.value) else f"{name} = {one.value!r}"
                    for name, one in members
                ]

    def describe(self, value):
        """Return the parameters of a value, and the classes that it is or gives."""
        if inspect.isclass(value):
            return {"gives": self.add([value] if is_ours(value) else [])}
        function = getattr(value, "fget", None) or getattr(value, "func", value)
        function = inspect.unwrap(getattr(function, "__func__", function))
        if not inspect.isfunction(function) or not is_ours(function):
            return {"gives": []}
        signature = inspect.signature(function)
        for parameter in signature.parameters.values():
            self.add_enums(classes_in(parameter.annotation, function.__module__))
        told = {"gives": self.add(classes_in(signature.return_annotation, function.__module__))}
        raises = (function.__doc__ or "").partition("Raises:")[2]
        self.add(classes_in(re.findall(r"([\w, ]+):", raises), function.__module__))
        if callable(value) or isinstance(value, classmethod):
            told["parameters"] = [
                [one.name, one.kind.name, one.default is one.empty]
                for one in signature.parameters.values()
            ]
        return told

    def add(self, classes):
        self.add_enums(classes)
        for cls in classes:
            if path_of(cls) not in self.classes:
                self.classes[path_of(cls)] = members = {}
                for base in filter(is_ours, reversed(cls.__mro__)):
                    members.update(self.members(base))
                if issubclass(cls, tuple):
                    members.update({name: {"gives": []} for name in ("__iter__", "__getitem__")})
        return [path_of(cls) for cls in classes]

    def members(self, cls):
        for name, value in vars(cls).items():
            if not name.startswith("_") or (name in PROTOCOLS and is_ours(value)):
                yield name, self.describe(value)
        for name, annotation in attributes_of(cls):
            if not name.startswith("_"):
                yield name, {"gives": self.add(classes_in(annotation, cls.__module__))}


def constants_of(module):
    for node in ast.parse(Path(module.__file__).read_text()).body:
        if isinstance(node, ast.Assign | ast.AnnAssign):
            targets = getattr(node, "targets", None) or [node.target]
            yield from (one.id for one in targets if isinstance(one, ast.Name))


def names_of(module):
    constants = set(constants_of(module))
    defined = [
        name
        for name, value in vars(module).items()
        if not name.startswith("_")
        and not is_declared_internal(value)
        and (name in constants or getattr(value, "__module__", None) == module.__name__)
    ]
    return getattr(module, "__all__", defined)


def resolve(path):
    """Return what an import path names; None for a file name, a host name or a schema."""
    try:
        return pkgutil.resolve_name(path)
    except (ImportError, AttributeError, ValueError):
        return None


def documented(paths):
    """Yield, as `module:name`, what the paths of a manual offer."""
    for path in paths:
        value = resolve(path)
        module, _, name = path.rpartition(".")
        if inspect.ismodule(value):
            yield from (f"{path}:{name}" for name in names_of(value))
        elif value is not None and ":" not in path and inspect.ismodule(resolve(module)):
            yield f"{module}:{name}"


def importable(paths):
    """Return the paths that only have to be found: of the manual, and of every `__all__`."""
    found = [path for path in paths if resolve(path) is not None]
    for file in PACKAGE.rglob("*.py"):
        if "\n__all__" in file.read_text():
            parts = file.relative_to(PACKAGE.parent).with_suffix("").parts
            module = ".".join(parts).removesuffix(".__init__")
            found += [f"{module}:{name}" for name in importlib.import_module(module).__all__]
    return found


def python_api(paths, wanted):
    """Describe the offered names, and those in `wanted` that exist, as `module:name`."""
    api, names = Api(), {}
    offered = list(dict.fromkeys(documented([*PROGRAMMED_AGAINST, *paths])))
    for path in [*offered, *wanted]:
        module, name = path.split(":")
        if (found := resolve(module)) and hasattr(found, name):
            names[path] = api.describe(getattr(found, name))
    for path in api.classes:
        names.setdefault(path, {"gives": [path]})
    tuples = {path: value._fields for path in names if hasattr(value := resolve(path), "_fields")}
    enums = api.enums | {
        path: api.enums[path_of(value)]
        for path in names
        if isinstance(value := resolve(path), enum.EnumType) and is_ours(value)
    }
    return {
        "offered": offered,
        "names": names,
        "classes": api.classes,
        "tuples": tuples,
        "enums": enums,
    }


def commands(command, path):
    """Yield each command with its flags, and how many arguments it needs and takes."""
    context = command.context_class(command)
    parameters = command.get_params(context)
    options = [one for one in parameters if one.param_type_name == "option"]
    arguments = [one for one in parameters if one.param_type_name == "argument"]
    yield path
    yield from (f"{path} {flag}" for one in options for flag in (*one.opts, *one.secondary_opts))
    yield from (f"{path} {flag} twice" for one in options if one.multiple for flag in one.opts)
    for option in options:
        form = "without" if option.is_flag or option.count else "with"
        yield from (f"{path} {flag} {form} a value" for flag in option.opts)
    if not any(one.required for one in options):
        yield f"{path} without flags"
    least = sum(one.required for one in arguments)
    most = sum(MANY if one.nargs < 0 else one.nargs for one in arguments)
    yield from (f"{path} with {count} arguments" for count in range(least, min(most, MANY) + 1))
    for name in getattr(command, "list_commands", lambda _: [])(context):
        yield from commands(command.get_command(context, name), f"{path} {name}")


def words(names):
    """Return the commands, settings and events, and the codes of the errors among `names`."""
    from zraft.cli.main import make_program
    from zraft.config import KEYS
    from zraft.events import EVENTS

    errors = {one for one in map(resolve, names) if inspect.isclass(one)}
    errors = [one for one in errors if issubclass(one, zraft.errors.ZraftError)]
    return [
        *commands(make_program(), "zraft"),
        *(f"setting {key}" for key in KEYS),
        *(f"event {name}" for name in EVENTS),
        *(
            f"event {name} has {field}"
            for name, event in EVENTS.items()
            for field in (*event.fields, *getattr(event, "optional", ()))
        ),
        *(f"error {one.__name__} is {one.code}, exit {one.exit_code}" for one in errors),
        *(f"error {one.__name__} is a {base.__name__}" for one in errors for base in one.__mro__),
    ]


if __name__ == "__main__":
    warnings.simplefilter("ignore", DeprecationWarning)
    paths, wanted = json.load(sys.stdin)
    api = python_api(paths, wanted)
    json.dump(api | {"importable": importable(paths), "words": words(api["names"])}, sys.stdout)
