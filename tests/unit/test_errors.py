"""Every exception class of the program survives pickling, as a process pool needs it to."""

import builtins
import copy
import inspect
import pickle
import re
from annotationlib import Format
from importlib import import_module
from pathlib import Path

import pytest

import zraft
from zraft.cluster.lifecycle.up import UpResult

ROOT = Path(__file__).parents[2]
CLASS = re.compile(r"^class (\w+)\(([\w., ]+)\):", re.MULTILINE)
RESULT = UpResult(**dict.fromkeys(UpResult.__struct_fields__))
SAMPLES = {"int": 7, "bool": True, "try_": ("this", "that"), "UpResult": RESULT}


def exception_classes():
    """Find the classes by their bases' names, so that only their modules are imported."""
    declared = [
        (".".join(path.relative_to(top).with_suffix("").parts), name, {*re.findall(r"\w+", bases)})
        for top, package in ((ROOT, "zraft"), (ROOT / "supervisor", "zraft_supervisor"))
        for path in sorted((top / package).rglob("*.py"))
        for name, bases in CLASS.findall(path.read_text())
    ]
    names = {name for name in dir(builtins) if is_exception(getattr(builtins, name))}
    while more := {name for _, name, bases in declared if bases & names} - names:
        names |= more
    found = [
        getattr(import_module(module), name) for module, name, bases in declared if bases & names
    ]
    return [*filter(is_exception, found)]


def is_exception(kind):
    return isinstance(kind, type) and issubclass(kind, BaseException)


def example_of(kind):
    """Return an instance with a value for each argument."""
    if not inspect.isfunction(kind.__init__):
        return kind("text")
    if kind.__name__ == "NotReached":
        return kind("busy")  # the name of a text
    signature = inspect.signature(kind.__init__, annotation_format=Format.STRING)
    _, *parameters = signature.parameters.values()
    return kind(
        **{p.name: SAMPLES.get(p.name) or SAMPLES.get(p.annotation, p.name) for p in parameters}
    )


@pytest.mark.slow
def test_every_error_survives_pickle_and_copy():
    kinds = exception_classes()
    assert {*kinds} > {zraft.UpFailed, zraft.CommandError, zraft.CopiedDataError}
    for kind in kinds:
        error = example_of(kind)
        error.add_note("a note")
        for again in (pickle.loads(pickle.dumps(error)), copy.copy(error)):  # noqa: S301
            assert (type(again), again.args, str(again)) == (kind, error.args, str(error))
            assert vars(again) == vars(error)
