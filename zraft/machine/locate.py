"""Find the name under which other processes can import a state machine: the inverse of `load`.

The running program is the module `__main__`, which is a different one in every process. But its
file can be imported under its own name, and `if __name__ == "__main__":` is then false.
"""

import sys
from pathlib import Path
from types import ModuleType

from zraft.config import Machine
from zraft.errors import ConfigError
from zraft.machine.load import directory_above, make_machine

PROGRAMS = ("__main__", "__mp_main__")
"""What Python calls the module that was started, here and in processes of multiprocessing."""


def locate_machine(kind: type) -> Machine:
    """Check a class, and return its name, and the directory in which nodes will find it.

    Raises:
        ConfigError: it is not a state machine, or no other process can import it.
    """
    make_machine(kind, kind.__qualname__)
    module = sys.modules.get(kind.__module__)
    if module is None:
        raise _not_importable(kind, f"there is no module {kind.__module__}")
    if kind.__qualname__ != kind.__name__:
        raise _not_importable(kind, "it is defined inside a function or another class")
    module_name = kind.__module__
    if module_name in PROGRAMS:
        spec = getattr(module, "__spec__", None)  # of `python -m package.module`
        module_name = _name_of_file(kind, module) if spec is None else spec.name
    return Machine(f"{module_name}:{kind.__name__}", directory_above(module, module_name))


def _name_of_file(kind: type, module: ModuleType) -> str:
    file = getattr(module, "__file__", None)
    if file is None:
        raise _not_importable(kind, "it was typed into a session, and is in no file")
    path = Path(file)
    if path.suffix != ".py" or not path.stem.isidentifier():
        raise _not_importable(kind, f"{path.name} is not the name of a module")
    return path.stem


def _not_importable(kind: type, why: str) -> ConfigError:
    return ConfigError(
        f"no other process can import {kind.__qualname__}",
        why=f"{why}, and each node is a process of its own",
        try_=(
            "put it at the top level of a file, e.g. machine.py",
            f"then: from machine import {kind.__name__}",
        ),
    )
