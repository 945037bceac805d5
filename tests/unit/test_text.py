"""The quick escapes give what escaping one character after the other gives."""

import random

from zraft.text import printable, printable_bytes

PIECES = [*"\\'\"\0\n\x1b\x85é\u200b中\U000e0001\udc80\ud800\ufffe\t\x7f ?%", "%s", "udc80", "x00"]


def one_by_one(text):
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)


def test_backslashes_quotes_and_what_only_looks_like_an_escape():
    draw = random.Random(1)
    for _ in range(2_000):
        text = "".join(draw.choices(PIECES, k=draw.randrange(8)))
        assert printable(text) == one_by_one(text)
        data = text.encode(errors="surrogatepass") + draw.randbytes(draw.randrange(4))
        assert printable_bytes(data) == one_by_one(data.decode(errors="backslashreplace"))
