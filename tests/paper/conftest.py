"""Every rule of the paper is tested twice: with leaders that are thrifty, and with others."""

import pytest

from zraft.core.raft import Raft


@pytest.fixture(autouse=True, params=["plain", "thrifty"])
def thrift(request, monkeypatch):
    """Turn `Settings.thrifty` on for every core, as a node does by default."""
    start = Raft.__init__

    def start_thrifty(self, *args, settings, **rest):
        start(self, *args, settings=settings._replace(thrifty=True), **rest)

    if request.param == "thrifty":
        monkeypatch.setattr(Raft, "__init__", start_thrifty)
