"""What `import zraft` gives, and what it costs."""

import inspect
import subprocess
import sys
import typing

import pytest

import zraft
import zraft.checked
import zraft.sqlite

HEAVY = ("zmq", "msgpack", "msgspec", "structlog", "typer", "rich", "psutil")


def test_importing_zraft_imports_nothing_heavy() -> None:
    """ZeroMQ, MessagePack and the rest come when they are first used."""
    script = f"import sys, zraft; print([name for name in {HEAVY} if name in sys.modules])"
    done = subprocess.run(
        [sys.executable, "-c", script], check=True, capture_output=True, text=True, timeout=60
    )
    assert done.stdout == "[]\n"


@pytest.mark.slow
@pytest.mark.parametrize("name", zraft.__all__)
def test_every_public_name_is_there(name: str) -> None:
    """Lazy or not: it can be had, it is listed, and it is documented."""
    value = getattr(zraft, name)
    assert name in dir(zraft)
    assert isinstance(value, str) or value.__doc__


def methods_of(kind):
    """Yield the functions of a class that a program calls: also properties and special methods."""
    for name in dir(kind):
        if not name.startswith("_") or (name.endswith("__") and name != "__init__"):
            member = inspect.getattr_static(kind, name, None)
            yield getattr(member, "fget", None) or getattr(member, "__func__", member)
    if kind in (zraft.Client, zraft.AsyncClient):  # zraft itself makes most other objects
        yield kind.__init__


@pytest.mark.slow
def test_the_annotations_of_every_public_method_can_be_read() -> None:
    """Runtime type checkers and injectors do that."""
    values = [getattr(module, name) for module in (zraft, zraft.sqlite) for name in module.__all__]
    classes = [zraft.checked.CheckedCluster, *filter(inspect.isclass, values)]
    members = [*values, *(member for kind in classes for member in methods_of(kind))]
    functions = {*filter(inspect.isfunction, members)}
    assert {zraft.Client.lock, zraft.Repeat.client.fget, zraft.start} < functions
    failures = []
    for function in functions:
        try:
            typing.get_type_hints(function)
        except NameError as error:
            failures.append(f"{function.__qualname__}: {error}")
    assert failures == []


@pytest.mark.slow
def test_no_module_is_a_public_name() -> None:
    assert not any(inspect.ismodule(getattr(zraft, name)) for name in zraft.__all__)


def test_an_unknown_name_is_an_attribute_error() -> None:
    """As of any module."""
    with pytest.raises(AttributeError, match="no attribute 'Nonsense'"):
        _ = zraft.Nonsense  # type: ignore[attr-defined]  # that is the point
    assert not hasattr(zraft, "nonsense")


def test_the_lazy_names_are_the_real_classes() -> None:
    """The type checker and the program see the same."""
    from zraft.client.sync.client import Client
    from zraft.machine.kv.results import KeyValue

    assert zraft.Client is Client
    assert zraft.KeyValue is KeyValue
