"""Annotations of a handler may name what only a type checker imports.

So this file must not have `from __future__ import annotations`.
"""

from functools import partial, wraps
from typing import TYPE_CHECKING

import pytest

import zraft
from zraft.cli.commands.queue.work import job_type
from zraft.client.values.job_handlers import check_handler

if TYPE_CHECKING:
    import logging
    from decimal import Decimal
    from logging import Logger

    from zraft import Delivery


def handlers():
    class Mail: ...

    def hidden_delivery(job: Delivery[dict]): ...

    def hidden_option(job: zraft.Delivery[Mail], log: Logger | None = None) -> Decimal: ...

    def hidden_first(log: logging.Logger, job: zraft.Delivery[Mail]): ...

    class Sender:
        async def __call__(self, job: zraft.AsyncDelivery[Mail]) -> Decimal: ...

    type Job = zraft.Delivery[Mail]
    type JobOf[T] = zraft.Delivery[T]

    def aliased(job: Job): ...

    def generic(job: JobOf[Mail]): ...

    return [
        (aliased, Mail),
        (generic, Mail),
        (hidden_delivery, dict),
        (hidden_option, Mail),
        (wraps(hidden_first)(lambda job: None), Mail),
        (partial(hidden_first, None), Mail),
        (Sender(), Mail),
    ]


def test_such_a_handler_is_accepted_and_gives_its_jobs_their_type():
    for handler, kind in handlers():
        check_handler(handler)
        assert job_type(handler) is kind


def test_only_the_type_of_the_jobs_has_to_be_imported():
    def charge(job: zraft.Delivery[Decimal]): ...

    check_handler(charge)
    with pytest.raises(TypeError, match=r"Decimal.*TYPE_CHECKING"):
        job_type(charge)
