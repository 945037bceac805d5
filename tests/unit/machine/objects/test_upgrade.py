"""What the real zraft 0.4.3 stored for a class opens unchanged, and goes on at level 5."""

import subprocess
from datetime import datetime
from decimal import Decimal

import msgspec
import pytest

from tests.releases.programs import python, release, unpack
from tests.support import old_object
from tests.support.objects import Logged
from zraft.protocol.entries import pack

pytestmark = [pytest.mark.slow, pytest.mark.needs("history")]

Applied = tuple[list[int], list[tuple[str, bytes]]]


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    """Return 0.4.3's log, what it made of that, and what it made of today's client's calls."""
    source = unpack(release("0.4.3"), tmp_path_factory.mktemp("old"))
    words = [*python(source), old_object.__file__]
    output = subprocess.check_output(words, input=pack(old_object.encoded(old_object.history())))
    version, *rest = msgspec.msgpack.decode(output, type=tuple[str, list[bytes], Applied, Applied])
    assert version == "0.4.3"
    return rest


def test_its_log_gives_the_same_digests_and_snapshot(old):
    log, applied, _ = old
    assert old_object.apply_all(log) == applied


def test_it_applies_the_calls_of_a_new_client_as_a_new_node_does(old):
    assert old_object.apply_all(old_object.encoded(old_object.history())) == old[2]


@pytest.mark.parametrize("source", ["log", "snapshot"])
def test_its_data_goes_on_at_level_5(old, source):
    log, (digests, snapshot), _ = old
    logged = Logged(old_object.Shop, level=4)
    logged.log = list(log)
    logged.replica = logged.replayed()
    if source == "snapshot":
        applied, logged.replica = logged.replica.applied, logged.new_replica(old_object.Shop)
        logged.replica.restore(applied, snapshot)
    assert logged.replica.digest() == digests[-1]
    ask, run = logged.proxy.ask, logged.proxy.run
    questions = [
        "self.ratio, self.mode, self.spots[Spot(1)].shelf",
        "self.rules['a'].pattern.pattern, [*self.rules['a'].tags]",
        "self.amounts[Decimal('1.0')], self.amounts[Decimal('1.00')]",
        "self.loose[1, 2], self.loose[UUID(int=1)], self.loose[Spot(7)], self.loose[1]",
    ]
    before, rows = [*map(ask, questions)], logged.replica.machine.digest()
    logged.raise_to(5)
    assert [list(ask(question)) for question in questions] == before
    assert logged.replica.machine.digest() == rows

    assert run("self.amounts.pop(1), self.amounts.pop(1), len(self.amounts)") == (1, 2, 0)
    run("self.rules['a'].tags.add('z') or self.spots.update({Spot(1, 0): Spot(9)})")
    run("self.prices.insert(0, Price(1)) or self.amounts.update({Decimal('2.50'): 1})")
    assert logged.proxy.scale(1, datetime(2030, 1, 1, tzinfo=old_object.EAST)) == "overridden"
    for successor in (logged.replayed, logged.restored):
        digest, logged.replica = logged.replica.digest(), successor()
        assert logged.replica.digest() == digest
        assert ask("[price.cents for price in self.prices]") == [2, 8], "as 0.4.3 would read it"
        assert ask("len(self.spots), self.rules['a'].tags") == (1, {"x", "y", "z"})
        assert str(ask("[*self.amounts]")) == str([Decimal("2.50")])
