"""The errors for a call that the cluster has no class for, and for a key without a store."""

from types import SimpleNamespace

import pytest

from zraft.client.engine.outcomes import RequestContext, refused
from zraft.client.values.fences import Fencing
from zraft.errors import InvalidCommand, NotHeld
from zraft.machine.apply import NO_CHANGES
from zraft.machine.kv.commands import Watch, encode_put, encode_watch
from zraft.machine.kv.refusals import UNKNOWN_COMMAND, UNKNOWN_QUERY
from zraft.machine.objects.addressed import NOT_A_CALL, encode_addressed
from zraft.protocol.client import Code, Reply
from zraft.protocol.entries import pack

BARE = pack(("add", 1, {}))
ADDRESSED = encode_addressed("Shop", BARE)


@pytest.mark.parametrize(
    ("body", "text", "said"),
    [
        (ADDRESSED, UNKNOWN_COMMAND, "need 0.6.0 on all hosts"),
        (ADDRESSED, UNKNOWN_QUERY, "need 0.6.0 on all hosts"),
        (encode_put(b"a", b""), NOT_A_CALL, "no key-value store"),
        (encode_watch(Watch(b"a", None, 0)), NO_CHANGES, "no key-value store"),
        (ADDRESSED, NOT_A_CALL, "correct it"),
        (BARE, NOT_A_CALL, "correct it"),
    ],
)
def test_a_refusal_is_explained_by_what_was_asked(body, text, said):
    reply = Reply._make([0] * len(Reply._fields))._replace(code=Code.INVALID, body=text.encode())
    error = refused(RequestContext(True, "1", None, body=body), "n1", reply)
    assert (type(error), said in str(error)) == (InvalidCommand, True)


def test_a_fork_cannot_use_the_turn_of_its_parent():
    lock = SimpleNamespace(name="a", key=b"k", token=7, lease=SimpleNamespace(is_inherited=False))
    of_the_parent = Fencing(lock)
    lock.lease.is_inherited = True
    of_the_child = Fencing(lock)
    with pytest.raises(NotHeld):
        of_the_child.current()
    lock.token, lock.lease = 9, SimpleNamespace(is_inherited=False)
    assert of_the_child.current() == (b"k", 9)
    with pytest.raises(NotHeld):
        of_the_parent.current()
