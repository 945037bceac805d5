"""A result is its JSON."""

import copy

from zraft.protocol.results import Result


class Started(Result, tag="zraft.started/1"):
    leader: str | None
    handle: object

    not_in_json = ("handle",)


def test_a_field_for_python_stays_out_of_the_json_but_not_out_of_a_copy():
    result = Started(None, handle := object())
    assert result.document() == {"schema": "zraft.started/1", "leader": None, "ok": True}
    assert copy.copy(result).handle is handle
