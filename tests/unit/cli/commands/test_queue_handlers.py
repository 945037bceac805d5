"""`zraft queue work` takes the type of its jobs from the handler."""

from typing import Annotated

import msgspec
import pytest

import zraft
from zraft.cli.commands.queue.work import job_type

Cents = Annotated[int, msgspec.Meta(gt=0)]


@pytest.mark.parametrize("hint", [zraft.Delivery[Cents], Annotated[zraft.Delivery[Cents], "job"]])
def test_the_type_keeps_its_constraints(hint):
    def charge(job: hint): ...

    assert job_type(charge) == Cents
