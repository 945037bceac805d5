"""The caching HPACK coders, against the library's own."""

from hpack import Decoder, Encoder
from hypothesis import given
from hypothesis import strategies as st

from zraft.etcd.http.header_cache import CachingDecoder, CachingEncoder

HEADER = st.tuples(st.sampled_from([b"a", b"b"]), st.sampled_from([b"1", b"2", bytes(60)]))
TABLE_SIZE = st.sampled_from([0, 40, 80, 4096])


@given(st.lists(st.lists(HEADER, max_size=2) | TABLE_SIZE, min_size=10, max_size=60))
def test_blocks_and_headers_are_those_without_a_cache(steps):
    plain, encoder, decoder, reference = Encoder(), CachingEncoder(), CachingDecoder(), Decoder()
    for step in steps:
        if isinstance(step, int):
            plain.header_table_size = encoder.header_table_size = step
            continue
        for _ in range(3):
            block = encoder.encode(step)
            assert block == plain.encode(step)
            assert [*decoder.decode(block, raw=True)] == reference.decode(block, raw=True)
