"""Prints what a version of zraft offers, as JSON. It runs with that version on PYTHONPATH.

Offered is what the reference of the Python API has, and what the user docs name by its path, with
the public members of those classes.

Standard input has two lists: what looks like an import path in the user docs, and the words of
those docs. Of a class outside the reference, only the members among those words are offered.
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
from functools import cache
from pathlib import Path
from typing import get_args

import zraft
import zraft.errors

REFERENCE = ("zraft", "zraft.sqlite", "zraft.cluster.control")
"""The modules whose exports the reference shows."""

PLUMBING = {"core", "note_revision", "run_in_background", "run_until", "make_event", "key_suffix"}
"""The members that it leaves out; see mkdocs.yml."""

MANY = 5  # arguments of a command that takes any number

PROTOCOLS = set(
    """__init__ __call__ __enter__ __exit__ __aenter__ __aexit__ __iter__ __aiter__ __next__
    __anext__ __await__ __getitem__ __len__ __contains__""".split()
)


def is_ours(value):
    return getattr(value, "__module__", "").partition(".")[0] == "zraft"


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


def paths_in(annotation, module):
    return [path_of(cls) for cls in classes_in(annotation, module)]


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


def describe(value):
    """Return the parameters of a value, and the classes that it is or gives."""
    if inspect.isclass(value):
        return {"gives": [path_of(value)] if is_ours(value) else []}
    function = getattr(value, "fget", None) or getattr(value, "func", value)
    function = inspect.unwrap(getattr(function, "__func__", function))
    if not inspect.isfunction(function) or not is_ours(function):
        return {"gives": []}
    signature = inspect.signature(function)
    told = {"gives": paths_in(signature.return_annotation, function.__module__)}
    if callable(value) or isinstance(value, classmethod):
        told["parameters"] = [
            [one.name, one.kind.name, one.default is one.empty]
            for one in signature.parameters.values()
        ]
    return told


def own_members(cls):
    for name, value in vars(cls).items():
        if not name.startswith("_") or (name in PROTOCOLS and is_ours(value)):
            yield name, describe(value)
    for name, annotation in attributes_of(cls):
        if not name.startswith("_"):
            yield name, {"gives": paths_in(annotation, cls.__module__)}


def members(cls):
    found = {}
    for base in filter(is_ours, reversed(cls.__mro__)):
        found.update(own_members(base))
    if issubclass(cls, tuple):
        found.update({name: {"gives": []} for name in ("__iter__", "__getitem__")})
    return {name: member for name, member in found.items() if name not in PLUMBING}


def resolve(path):
    """Return what an import path names; None for a file name, a host name or a schema."""
    try:
        return pkgutil.resolve_name(path)
    except ImportError, AttributeError, ValueError:
        return None


def offered(paths):
    """Yield, as `module:name`, the names of the reference, and those that `paths` lead to."""
    for module in REFERENCE:
        yield from (f"{module}:{name}" for name in importlib.import_module(module).__all__)
    for path in ["zraft.checked.CheckedCluster", *paths]:
        module, _, name = path.replace(":", ".").rpartition(".")
        if inspect.ismodule(resolve(module)) and resolve(path) is not None:
            yield f"{module}:{name}"


def python_api(paths, doc_words):
    """Describe each offered name. Without `doc_words`, a class has all of its public members."""
    names = {}
    for path in offered(paths):
        value = resolve(path.replace(":", "."))
        names[path] = told = describe(value)
        if not inspect.isclass(value) or not is_ours(value):
            continue
        told["members"] = members(value)
        if doc_words and not path.startswith((*map("{}:".format, REFERENCE), "zraft.checked:")):
            shown = told["members"].keys() & {*doc_words, *PROTOCOLS}
            told["members"] = {name: told["members"][name] for name in shown}
        told["fields"] = getattr(value, "_fields", None)
        if issubclass(value, enum.Enum):
            told["members"] |= {name: {"gives": []} for name in value.__members__}
    return names


def commands(command, path):
    """Yield each command with its flags, and how many arguments it needs and takes."""
    context = command.context_class(command)
    parameters = command.get_params(context)
    options = [one for one in parameters if one.param_type_name == "option"]
    arguments = [one for one in parameters if one.param_type_name == "argument"]
    yield path
    yield from (f"{path} {flag} twice" for one in options if one.multiple for flag in one.opts)
    for option in options:
        form = "without" if option.is_flag or option.count else "with"
        for flag in (*option.opts, *option.secondary_opts):
            yield from (f"{path} {flag}", f"{path} {flag} {form} a value")
    if not any(one.required for one in options):
        yield f"{path} without flags"
    least = sum(one.required for one in arguments)
    most = sum(MANY if one.nargs < 0 else one.nargs for one in arguments)
    yield from (f"{path} with {count} arguments" for count in range(least, min(most, MANY) + 1))
    for name in getattr(command, "list_commands", lambda _: [])(context):
        yield from commands(command.get_command(context, name), f"{path} {name}")


def words(names):
    """Return the commands, settings, events and problems, and the errors among `names`."""
    from zraft.cli.main import make_program
    from zraft.cluster.health.problems.codes import CODES
    from zraft.config import KEYS
    from zraft.events.catalog import EVENTS

    errors = {one for one in map(resolve, names) if inspect.isclass(one)}
    errors = [one for one in errors if issubclass(one, zraft.errors.ZraftError)]
    return [
        *commands(make_program(), "zraft"),
        *(f"setting {key}" for key in KEYS),
        *(f"problem {code}" for code in CODES),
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
    names = python_api(*json.load(sys.stdin))
    json.dump({"names": names, "words": words(names)}, sys.stdout)
