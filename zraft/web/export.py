"""Export of the dashboard and a recording as one HTML file that works offline."""

import base64
import hashlib
import re
import zlib
from collections.abc import Iterable
from importlib.resources import files

import msgspec

PAGE = files("zraft.web") / "page"
FIRST = "app.js"
_IMPORT = re.compile(r'^import (\{[^}]*\}) from "\./([a-z]+\.js)";$', re.MULTILINE)
# Comments and layout are for readers of the source.
_COMMENT = re.compile(r"^ *(//.*)?\n|^ +| // .*", re.MULTILINE)
_OF_STYLES = re.compile(r"/\*.*?\*/|(?<=[:;,{}])\s+|\s+(?=[{}])")
_RECORDING = re.compile(r'id="recording">([^<]*)<')
_EXPORT = re.compile(r"^export ((?:async )?(?:function|class|const) ([\w$]+))", re.MULTILINE)


def one_file(recording: object, language: str | None = None) -> str:
    """Return the page with a recording in it: see `zraft.cli.recordings.building`.

    Without a language, "en" or "zh", it takes that of the browser.
    """
    script = one_script(FIRST)
    digest = base64.b64encode(hashlib.sha256(script.encode()).digest()).decode()
    policy = (
        f"default-src 'none'; script-src 'sha256-{digest}'; "
        "style-src 'unsafe-inline'; img-src data:"
    )
    style = _OF_STYLES.sub("", (PAGE / "style.css").read_text(encoding="utf-8"))
    data = base64.b64encode(zlib.compress(msgspec.json.encode(recording), 9)).decode()
    page = (PAGE / "index.html").read_text(encoding="utf-8")
    parts = {
        '<link rel="stylesheet" href="style.css">\n': f"<style>{style}</style>\n",
        '<script type="module" src="app.js"></script>\n': "",
        '<meta charset="utf-8">\n': '<meta charset="utf-8">\n'
        f'<meta http-equiv="Content-Security-Policy" content="{policy}">\n',
        "</body>": f'<script type="text/plain" id="recording">{data}</script>\n'
        f'<script type="module">{script}</script>\n</body>',
    }
    if language is not None:
        tag = "zh-Hans" if language == "zh" else language
        parts['<html lang="en">'] = f'<html lang="{tag}" data-lang="{language}">'
    for old, new in parts.items():
        assert old in page, old
        page = page.replace(old, new)
    return page


def one_script(first: str) -> str:
    """Return a module of the page with all that it imports."""
    return "const modules = {};\n" + "".join(_modules(first, set()))


def packed_in(page: str) -> bytes:
    """Return the recording in a page, as JSON."""
    found = _RECORDING.search(page)
    assert found is not None, "there is no recording"
    return zlib.decompress(base64.b64decode(found[1]))


def _modules(name: str, seen: set[str]) -> Iterable[str]:
    """Yield a module after those that it imports. Each becomes a function with its own names."""
    seen.add(name)
    text = _COMMENT.sub("", (PAGE / name).read_text(encoding="utf-8"))
    for _, other in _IMPORT.findall(text):
        if other not in seen:
            yield from _modules(other, seen)
    exported = ", ".join(found for _, found in _EXPORT.findall(text))
    body = _EXPORT.sub(r"\1", _IMPORT.sub(r'const \1 = modules["\2"];', text))
    body = re.sub(r"(?<=[{,;])\n", "", body)
    yield f'modules["{name}"] = (() => {{\n{body}\nreturn {{ {exported} }};\n}})();\n'
