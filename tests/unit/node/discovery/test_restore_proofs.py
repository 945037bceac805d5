"""The ledger of tokens: only a record that was put back disowns a token."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.wal_logs import LOSE_ALL
from zraft.core.model import NOBODY, MemberInfo
from zraft.errors import OutdatedDataError
from zraft.node.discovery.restore_proofs import AHEAD, EVERY_MS, TokenExchange, TokenLedger
from zraft.testing.sim.env.disk import SimulatedDisk
from zraft.topology.keys import new_key_pair, pair_of

DIRECTORY = Path("/n1")
KEYS = pair_of(bytes(range(32)))


@pytest.fixture
def disk():
    disk = SimulatedDisk()
    disk.mkdir(DIRECTORY)
    disk.sync_everything()
    return disk


def ledger(disk, keys=KEYS, cluster_id="1" * 16):
    return TokenLedger(DIRECTORY, keys, cluster_id, files=disk)


def test_a_token_survives_a_power_cut_and_is_made_once(disk):
    secret = ledger(disk).make(2)
    disk.cut_power(LOSE_ALL)
    assert ledger(disk).is_token(pair_of(secret).public)
    assert ledger(disk).make(2) == secret != ledger(disk).make(3)


def test_an_image_disowns_every_later_token_and_no_earlier_one(disk):
    maker = ledger(disk)
    earlier, image = maker.make(2), disk.copy()
    later = [maker.make(member) for member in range(3, 3 + AHEAD)]
    restored = ledger(image)
    assert restored.is_token(pair_of(earlier).public)
    assert not restored.is_token(new_key_pair().public)
    for secret in later:
        with pytest.raises(OutdatedDataError, match="before another one joined"):
            restored.is_token(pair_of(secret).public)


@pytest.mark.parametrize("other", [{"keys": pair_of(b"x" * 32)}, {"cluster_id": "2" * 16}])
def test_a_token_proves_nothing_under_another_key_or_cluster_id(disk, other):
    maker = ledger(disk)
    image = disk.copy()
    assert not ledger(image, **other).is_token(pair_of(maker.make(2)).public)


@pytest.mark.parametrize("content", [b"", b"\xff", b'{"format":2}', b'{"series":"x"}'])
def test_a_damaged_record_disowns_no_token(disk, content):
    secret = ledger(disk).make(2)
    disk.put(DIRECTORY / "tokens.json", content)
    assert not ledger(disk).is_token(pair_of(secret).public)


def test_no_token_leaves_that_cannot_be_recorded(tmp_path):
    maker = TokenLedger(tmp_path / "n1", KEYS, "1" * 16)
    assert maker.make(2) is None
    (tmp_path / "n1").mkdir()
    secret = maker.make(2)
    assert TokenLedger(tmp_path / "n1", KEYS, "1" * 16).is_token(pair_of(secret).public)


def test_a_holder_keeps_the_token_of_a_replaced_member_but_shows_none_to_another_key(disk):
    maker = MemberInfo(2, "n2", "", b"k" * 32)
    secrets = [bytes([number]) * 32 for number in range(3)]
    for secret in (*secrets, secrets[-1]):
        assert ledger(disk).keep(maker, secret)
    assert ledger(disk).held(maker._replace(member_id=9)) == secrets[1:]
    assert ledger(disk).held(maker._replace(key=b"r" * 32)) == []


def test_a_lane_that_is_just_connecting_presents_nothing(disk):
    """The token of a replaced member is a stranger to its successor, which would warn of it."""
    shown, connections = [], iter([False, True, False, False])
    peers = SimpleNamespace(
        has_peer=lambda _member: True,
        connected=lambda _member: next(connections),
        present=lambda _member, _tokens: shown.append(turn),
    )
    where = SimpleNamespace(members={2: MemberInfo(2, "n2", "", b"k" * 32)})
    exchange = TokenExchange(ledger(disk), SimpleNamespace(leader_id=NOBODY), where, peers)
    for turn in range(4):
        exchange.on_iteration(turn * EVERY_MS)
    assert shown == [3]
