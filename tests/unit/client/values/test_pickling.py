"""Clients and proxies say why they cannot be pickled or deep-copied."""

import asyncio
import copy
import inspect
import pickle

import pytest

import zraft

ADVICE = r"\nwhy: .*\ntry: .*the cluster's name"


class Tally(zraft.Replicated):
    total: int = 0

    @zraft.query
    def get(self) -> int:
        return self.total


@pytest.fixture
def endpoint(tmp_path_factory):
    return f"ipc://{tmp_path_factory.mktemp('p')}/none"


@pytest.fixture(params=[zraft.Client, zraft.AsyncClient])
def client(request, endpoint):
    made = request.param(endpoints=endpoint)
    yield made
    if closing := made.close():
        asyncio.run(closing)


@pytest.mark.parametrize("caught", [TypeError, AttributeError, pickle.PicklingError])
def test_pickling_says_what_to_do_instead(client, caught):
    for value, name in (
        (client, "a zraft client"),
        (client.kv.get, "a zraft client"),
        (client.proxy(Tally), "a proxy of Tally"),
        (client.watch(Tally), "a watcher of Tally"),
        (client.proxy(Tally).get, "the remote method Tally.get"),
        (client.watch(Tally).get, "the remote method Tally.get"),
    ):
        with pytest.raises(caught, match=f"{name} cannot be pickled{ADVICE}"):
            pickle.dumps(value)


def test_copies_that_share_the_connections_are_allowed(client):
    proxy = client.proxy(Tally)
    assert copy.copy(client).core is client.core
    assert copy.copy(proxy).get is copy.deepcopy(proxy).get is proxy.get


def test_a_client_has_no_deep_copy(client):
    with pytest.raises(TypeError, match=f"cannot be deep-copied{ADVICE}"):
        copy.deepcopy(client)


def test_frameworks_take_the_method_of_a_proxy_for_a_function(client):
    method = client.proxy(Tally).get
    assert inspect.isfunction(method)
    assert inspect.iscoroutinefunction(method) == isinstance(client, zraft.AsyncClient)
    assert (method.__name__, method.__module__) == ("get", __name__)
    assert copy.copy(method) is method
    assert not inspect.signature(method).parameters
