"""Which entries a sweep evicts."""

from types import SimpleNamespace

import pytest

from zraft.django.budget import victims_of
from zraft.django.entries import Kind, first_key, slot_of

NOW_MS = 1000


def item(name, deadline_ms, kind, revision):
    key = first_key(slot_of(b"entries/", name), deadline_ms) + b".%d.100.nonce" % kind
    return SimpleNamespace(key=key, mod_revision=revision)


IN_ORDER = [
    item("expired", NOW_MS, Kind.INTEGER, 9),
    item("page", NOW_MS + 1, Kind.LARGE, 8),
    item("old session", NOW_MS + 9, Kind.SMALL, 2),
    item("new session", NOW_MS + 1, Kind.SMALL, 3),
    item("counter", NOW_MS + 1, Kind.INTEGER, 1),
]


@pytest.mark.parametrize(
    ("room_bytes", "slack_bytes", "evicted"),
    [(900, 0, 1), (399, 0, 2), (200, 0, 3), (100, 0, 4), (0, 0, 5), (0, 300, 2), (0, 50, 4)],
)
def test_entries_go_by_expiry_kind_and_age(room_bytes, slack_bytes, evicted):
    victims = victims_of(IN_ORDER[::-1], NOW_MS, room_bytes, slack_bytes)
    assert victims == [one.key for one in IN_ORDER[:evicted]]
