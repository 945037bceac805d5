"""Text in messages: lists, counts, and escaping for terminals."""

import codecs
import re
import sys
from collections.abc import Sequence

from zraft.advice import quoted

_PLAIN_ASCII = bytes(byte for byte in range(128) if byte not in b"?\\")
_SINGLE_BYTES = codecs.charmap_build(  # U+FFFE leaves a byte out
    bytes(range(256)).decode("ascii", "surrogateescape").replace("\\", "\ufffe")
)

# Besides ASCII's: C1, the separators of lines, what reorders the rest of a line, and the byte order
# mark. Joiners, marks of direction and other spaces are a part of ordinary text in many scripts.
_UPPER_CONTROLS = "\x7f-\x9f\u2028-\u202e\u2066-\u2069\ufeff"
_IN_A_LINE = f"[\0-\x1f{_UPPER_CONTROLS}\ud800-\udfff]+"
_IN_LINES = f"[\0-\b\v\f\x0e-\x1f{_UPPER_CONTROLS}\ud800-\udfff]+|\r(?!\n)"


def escape_controls(text: str, *, keeps_lines: bool = False) -> str:
    """Return stored text so that it cannot control a terminal. Ordinary text stays as it is.

    With `keeps_lines`, so do tabs and the ends of lines.
    """
    if text.isprintable():
        return text
    return re.sub(_IN_LINES if keeps_lines else _IN_A_LINE, lambda found: printable(found[0]), text)


def readable_repr(value: object) -> str:
    """Return `repr(value)`, but with the spaces and joiners of other scripts as they are."""

    def restore(escape: re.Match[str]) -> str:
        return escape_controls(chr(int(escape[1][1:], 16))) if escape[1] else escape[0]

    # No \x, because bytes have that form too.
    return re.sub(r"\\\\|\\(u[0-9a-f]{4}|U[0-9a-f]{8})", restore, repr(value))


def escape_controls_in_json(text: str) -> str:
    """Also escape the control characters that JSON allows. Its value stays the same."""
    if text.isascii() and "\x7f" not in text:
        return text
    return re.sub(f"[{_UPPER_CONTROLS}]", lambda found: f"\\u{ord(found[0]):04x}", text)


def printable(text: str) -> str:
    """Return `text` for a message. All that is invisible is escaped: it may be the mistake."""
    if text.isprintable():
        return text
    parts = (part.split("'") for part in text.split("\\"))  # `repr` would escape these two as well
    return "\\".join(["'".join([repr(one)[1:-1] for one in part]) for part in parts])


def printable_bytes(data: bytes) -> str:
    r"""Do what `printable` does for UTF-8. Other bytes become `\xff`.

    The handler "backslashreplace" makes an exception for each of those, which takes far longer.
    """
    try:
        return printable(data.decode())
    except UnicodeDecodeError:
        text = data.decode(errors="surrogateescape")
    # Single bytes are escaped in one go. Meanwhile a "?" stands for each other character.
    singles, _ = codecs.charmap_encode(text, "replace", _SINGLE_BYTES)
    template = singles.decode("latin-1").encode("unicode_escape").decode()
    others = text.encode(errors="ignore").translate(None, _PLAIN_ASCII).decode()
    parts = [""] * (2 * len(others) + 1)
    parts[::2] = template.split("?")
    parts[1::2] = [one if one.isprintable() else repr(one)[1:-1] for one in others]
    return "".join(parts)


def is_url(text: str) -> bool:
    """Return whether a user means a URL, and not a path."""
    return re.match(r"[A-Za-z][A-Za-z0-9+.-]+://", text) is not None


def install_hint(extra: str) -> str:
    """Return a command that installs the packages of an extra beside this zraft.

    zraft is not on PyPI, so `pip install 'zraft[web]'` could fetch an unrelated package.
    """
    return pip_install(*EXTRAS[extra])


def pip_install(*arguments: str) -> str:
    """Return the command that installs packages for the Python that runs this program."""
    import importlib.util

    python = quoted(sys.executable)
    has_pip = importlib.util.find_spec("pip") is not None  # environments of uv have none
    installer = f"{python} -m pip install" if has_pip else f"uv pip install --python {python}"
    return " ".join([installer, *map(quoted, arguments)])


EXTRAS = {
    "web": ("starlette>=1.11", "uvicorn>=0.59", "prometheus-client>=0.27"),
    "etcd": ("hpack>=4.2,<5", "h11>=0.16", "protobuf>=7.37", "cryptography>=48"),
    "sqlite": ("apsw>=3.55.0.0", "isal>=1.9"),
    "s3": ("obstore>=0.12.1",),
    "dask": ("distributed>=2027.1",),
}
"""The extras of pyproject.toml; a test compares them."""


def plural(count: int, noun: str) -> str:
    """Return `1 node`, `2 nodes`."""
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def join_and(names: Sequence[str]) -> str:
    """Return `n1`, `n1 and n2`, `n1, n2 and n3`."""
    return " and ".join(filter(None, (", ".join(names[:-1]), *names[-1:])))
