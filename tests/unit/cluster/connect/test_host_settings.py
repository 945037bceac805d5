"""A backup from a machine without a node learns the state machine, or is refused."""

from contextlib import nullcontext
from types import SimpleNamespace

import msgspec
import pytest

from tests.unit.cluster.health.test_conditions import view as status_of
from zraft.cluster.connect import host_settings
from zraft.errors import ControlError
from zraft.protocol.node import ControlFailure
from zraft.protocol.supervisor import SettingsReply
from zraft.topology.addresses import KnownMember
from zraft.topology.paths import ClusterFile

MEMBER = KnownMember("n1", "1" * 16, "127.0.0.1:21000/0", "a" * 64)
CONTEXT = ClusterFile(1, "prod", "2" * 16, "tcp", "", 0, ephemeral=False, elsewhere=[MEMBER])
TOO_OLD = ControlFailure("usage", "not a request")


def learned(monkeypatch, reply, revision):
    def ask(requests):
        return SimpleNamespace(finish=lambda _ms: dict.fromkeys(requests, reply))

    sockets = nullcontext(SimpleNamespace(ask_supervisors=ask))
    monkeypatch.setattr(host_settings, "ControlSockets", lambda _directory: sockets)
    status = msgspec.structs.replace(status_of("n1", "n1", 1), revision=revision)
    view = SimpleNamespace(file=CONTEXT, directory=None, ask=lambda *_, **__: status)
    return host_settings.with_host_settings(view, "n1").settings


def test_the_state_machine_comes_from_the_host(monkeypatch):
    settings = {"machine": {"name": "bank:Bank"}}
    assert learned(monkeypatch, SettingsReply(settings), revision=0) == settings


def test_of_an_older_host_only_the_store_is_saved(monkeypatch):
    assert learned(monkeypatch, TOO_OLD, revision=1) == {}
    with pytest.raises(ControlError, match="which state machine"):
        learned(monkeypatch, TOO_OLD, revision=0)
