"""The fixture `either`, for tests that hold for both clients."""

import asyncio
import inspect

import pytest

import zraft


class Either:
    """Makes clients of one kind. Calling it gives the result of one of their calls."""

    def __init__(self, kind, runner):
        self.kind, self.made, self._runner = kind, [], runner

    def client(self, *name, timeout=60, **options):
        self.made.append(self.kind(*name, timeout=timeout, **options))
        return self.made[-1]

    def __call__(self, result):
        return self._runner.run(result) if inspect.iscoroutine(result) else result


@pytest.fixture(params=["Client", "AsyncClient"])
def either(request):
    with asyncio.Runner() as runner:
        made = Either(getattr(zraft, request.param), runner)
        yield made
        for client in made.made:
            made(client.close())
