"""Escaping of user text in messages and suggested commands, for terminals and shells."""

from __future__ import annotations

import os
import shlex
import sys


def printable(text: str) -> str:
    """Return `text` with control characters escaped, so that it cannot control a terminal."""
    return text if text.isprintable() else _with_escapes(text).replace("\0", "\\")


def printable_bytes(data: bytes) -> str:
    r"""Do what `printable` does for UTF-8. Other bytes become `\xff`."""
    text = data.decode(errors="surrogateescape")  # "backslashreplace" makes an exception for each
    if text.isprintable():
        return text
    return _with_escapes(text).replace("\\udc", "\\x").replace("\0", "\\")


def _with_escapes(text: str) -> str:
    """Escape what is not printable. The text's own backslashes become NUL, to tell them apart."""
    literal = repr('"' + text)[2:-1]  # with that, `repr` always chooses single quotes
    return literal.replace("\\\\", "\0").replace("\\'", "'")


def quoted(word: str | bytes | os.PathLike[str]) -> str:
    r"""Return a word as a shell reads it back, byte for byte, in printable characters.

    Control characters and bytes that are not UTF-8 need the form `$'\n'`, which bash, zsh and
    POSIX.1-2024 know.
    """
    text = word.decode(errors="surrogateescape") if isinstance(word, bytes) else os.fspath(word)
    if text.isprintable():
        return shlex.quote(text)
    return f"$'{''.join(map(_escaped, text))}'"


def _escaped(character: str) -> str:
    if character in "\\'":
        return "\\" + character
    if character.isprintable():
        return character
    is_byte = "\udc80" <= character <= "\udcff"
    data = character.encode(errors="surrogateescape" if is_byte else "surrogatepass")
    return "".join(f"\\{byte:03o}" for byte in data)  # in hex, a digit that follows would join in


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
    "web": ("starlette>=0.40", "uvicorn>=0.30", "prometheus-client>=0.21"),
    "etcd": ("hpack>=4.1,<5", "h11>=0.16", "protobuf>=6.33"),
    "dask": ("distributed>=2025.1",),
}
"""The extras of pyproject.toml; a test compares them."""
