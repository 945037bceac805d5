"""Keys in order against a sorted list, with runs of a few keys."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from zraft.machine.kv.key_order import KeyOrder

pytestmark = pytest.mark.slow

KEYS = st.binary(min_size=1, max_size=2).map(lambda key: bytes(byte % 4 for byte in key))
STEPS = st.tuples(
    st.sampled_from(["add", "remove", "merge", "cut"]),
    st.lists(KEYS, min_size=1, max_size=6, unique=True),
    st.just(b"") | KEYS,
    st.integers(0, 5),
)


@given(st.lists(STEPS, max_size=40), st.integers(1, 4))
def test_keys_are_in_order_whatever_comes_and_goes(
    steps: list[tuple[str, list[bytes], bytes, int]], run: int
) -> None:
    """One by one, or neighbours together; every range and its count are right."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("zraft.machine.kv.key_order.RUN", run)
        order, model = KeyOrder(), list[bytes]()
        for kind, keys, end, most in steps:
            start = keys[0]
            new = sorted({*keys} - {*model})
            inside = [key for key in model if start <= key and (not end or key < end)]
            assert list(order.range(start, end)) == inside
            assert order.count(start, end) == len(inside)
            assert order.after(start, most) == [key for key in model if key > start][:most]
            at, sample = 0, list(order.sample(start, end, most + 1))
            for key, count in sample:
                assert key in inside[at : at + count]
                at += count
            assert at == len(inside)
            assert len(sample) <= most + 1
            if kind == "add":
                for key in new:
                    order.add(key)
                model += new
            elif kind == "merge":
                order.merge(new)
                model += new
            elif kind == "remove":
                for key in {*keys} & {*model}:
                    order.remove(key)
                    model.remove(key)
            else:
                assert order.cut(start, end, most) == inside[:most]
                model = [key for key in model if key not in inside[:most]]
            model.sort()
            assert list(order) == model
            assert len(order) == len(model)
        assert list(KeyOrder(model)) == model
