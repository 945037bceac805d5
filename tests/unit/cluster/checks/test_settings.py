"""The differences between two sets of settings."""

from zraft.cluster.checks.settings import Difference, differences
from zraft.config import Config, to_jsonable, to_recorded


def test_a_missing_key_has_its_default():
    assert differences(to_recorded(Config()), to_jsonable(Config())) == []
    assert differences({"replication": {"thrifty": False}}, {}) == [
        Difference("replication.thrifty", False, True)
    ]


def test_differences_read_as_in_a_file_also_for_keys_of_another_version():
    old = {"testing": {"faults": "refused"}, "timing": {"heartbeat_ms": 60}}
    new = {"later": {"key": 1}, "reads": {"lease": True}}
    assert [str(difference) for difference in differences(old, new)] == [
        "timing.heartbeat_ms: 60 → 50",
        "reads.lease: false → true",
        'testing.faults: "refused" → "allowed"',
        "later.key: not set → 1",
    ]
