"""A node's *build*: the code and the environment that decide what a user's commands compute.

It covers the source that importing the user's classes loads, the versions of those libraries,
Python's minor version, and SQLite's version and compile options. It misses data files, environment
variables and imports inside of methods, and it changes with a comment. So a build never decides
whether a node is right. It only says who gives way in a tie, and what to tell the user.
"""

import os
import sys
from collections.abc import Collection, Iterable, Mapping
from contextlib import closing, suppress
from functools import cache
from hashlib import blake2b
from pathlib import Path
from typing import NamedTuple

from zraft.machine.own_modules import file_of, imported_modules, is_given, namespace_of

MAX_NAMED = 6  # differences in one message
TAG_VARIABLE = "ZRAFT_BUILD_TAG"
"""Its value stands for all that a build misses, as the name of an image does."""
_MODULE = "module "


class Build(NamedTuple):
    """What each part of a build is, by the name that a message gives it.

    A value is a version, or a version and `#`, followed by a hash. Either may be empty.
    """

    parts: Mapping[str, str]

    @property
    def fingerprint(self) -> int:
        """A number above 0 that is equal for equal builds, on whichever host."""
        return int(_hash(f"{name}={part}" for name, part in sorted(self.parts.items())), 16) + 1

    @property
    def python(self) -> str:
        """Python's minor version; empty for a node without classes."""
        return self.parts.get("Python", "")

    @property
    def modules(self) -> list[str]:
        """The names of the user's modules, and of the packages that those import."""
        return [name.removeprefix(_MODULE) for name in self.parts if name.startswith(_MODULE)]

    def differing_files(self, directory: Path) -> list[Path]:
        """Return the files below a directory that are other versions of this build's modules."""
        differing = []
        for module in self.modules:
            file = directory / f"{module.replace('.', '/')}.py"
            if os.access(file, os.R_OK) and file.is_file():
                own = _source_hash(file)
                # A module outside the packages of the classes is hashed as a library of one file.
                if self.parts[_MODULE + module].rpartition("#")[2] not in {own, _hash([own])}:
                    differing.append(file)
        return differing

    def changes_since(self, earlier: Build) -> str:
        """Return the differences from another build as a phrase; empty if there are none."""
        changes = [
            _describe_change(name, earlier.parts.get(name), self.parts.get(name))
            for name in {**self.parts, **earlier.parts}
            if earlier.parts.get(name) != self.parts.get(name)
        ]
        if len(changes) > MAX_NAMED:
            changes[MAX_NAMED:] = [f"and {len(changes) - MAX_NAMED} more"]
        return ", ".join(changes)


def _describe_change(name: str, old: str | None, new: str | None) -> str:
    if old is None or new is None:
        state = "set" if name == TAG_VARIABLE else "imported"
        return f"{name} is {'now' if old is None else 'no longer'} {state}"
    old_version, new_version = old.partition("#")[0], new.partition("#")[0]
    if old_version != new_version:
        return f"{name} is {new_version or 'unversioned'} instead of {old_version or 'unversioned'}"
    return f"{name} has other {'compile options' if name == 'SQLite' else 'source code'}"


def imported_build(class_modules: Collection[str], earlier_modules: Collection[str]) -> Build:
    """Return the build of the classes that this process has just imported.

    Args:
        class_modules: the names of the modules that define the classes.
        earlier_modules: the names in `sys.modules` before that import, such as a debugger's.
    """
    users_packages = {name.partition(".")[0] for name in class_modules}
    parts: dict[str, str] = {}
    libraries: dict[str, list[str]] = {}
    for name, module in sorted(imported_modules().items()):
        package = name.partition(".")[0]
        if is_given(package) or (file := file_of(module)) is None:
            continue
        if package in users_packages:
            parts[_MODULE + name] = f"#{_source_hash(file)}"
        elif name not in earlier_modules:
            libraries.setdefault(package, []).append(_source_hash(file))
    for package, hashes in libraries.items():
        parts[_MODULE + package] = f"{_version_of(package)}#{_hash(hashes)}"
    parts["Python"] = "{}.{}".format(*sys.version_info)
    if tag := os.environ.get(TAG_VARIABLE):
        parts[TAG_VARIABLE] = ascii(tag).replace("#", r"\x23")  # which would begin a hash
    if "sqlite3" in sys.modules:
        parts["SQLite"] = sqlite_build()
    return Build(parts)


def imported_files() -> list[Path]:
    """Return the files of all modules that this process has imported, except for Python's own."""
    modules = imported_modules().items()
    own = (module for name, module in modules if name.split(".")[0] not in sys.stdlib_module_names)
    return [*filter(None, map(file_of, own))]


def _source_hash(file: Path) -> str:
    source = b""  # of a compiled module, which differs between processors; its version counts
    if file.suffix == ".py":
        with suppress(OSError):  # it may be in a zip file
            source = file.read_bytes().replace(b"\r\n", b"\n")
    return blake2b(source, digest_size=7).hexdigest()


def _version_of(package: str) -> str:
    """Return a library's version, if it is easy to find. `importlib.metadata` would slow starts."""
    module = sys.modules.get(package)
    file = file_of(module)
    if file is None:
        return ""
    version = namespace_of(module).get("__version__")
    if isinstance(version, str):
        return version
    directory = file.parent.parent if file.stem == "__init__" else file.parent
    return _installed_versions(directory).get(package.lower(), "")


@cache
def _installed_versions(directory: Path) -> dict[str, str]:
    versions = {}
    with suppress(OSError):
        for entry in sorted(os.listdir(directory)):
            if entry.endswith(".dist-info"):
                name, _, version = entry.removesuffix(".dist-info").partition("-")
                versions[name.lower()] = version
    return versions


def sqlite_build() -> str:
    """Return the version of SQLite, `#`, and a hash of its compile options and defaults."""
    import sqlite3

    with closing(sqlite3.connect(":memory:")) as connection:
        options = [option for (option,) in connection.execute("PRAGMA compile_options")]
        # Builds differ in these too, and not every one lists them.
        depth = connection.getlimit(sqlite3.SQLITE_LIMIT_EXPR_DEPTH)
        (is_legacy,) = connection.execute("PRAGMA legacy_alter_table").fetchone()
    options += [f"depth={depth}", f"legacy_alter_table={is_legacy}"]
    relevant = [option for option in options if not option.startswith("COMPILER=")]
    return f"{sqlite3.sqlite_version}#{_hash(relevant)}"


def _hash(texts: Iterable[str]) -> str:
    return blake2b("\n".join(texts).encode(errors="replace"), digest_size=7).hexdigest()
