"""The option `--lang` of the commands that teach Raft."""

from collections.abc import Mapping
from typing import Annotated

from zraft.cli.parameters import option
from zraft.errors import ControlError

LANGUAGES = ("en", "zh")

Language = Annotated[
    str | None, option("LANG", "en or zh (default: the language of your terminal).")
]


def chosen_language(given: str | None, environ: Mapping[str, str]) -> str:
    """Return the language that was asked for, or that of the terminal."""
    if given is None:
        spoken = environ.get("LC_ALL") or environ.get("LC_MESSAGES") or environ.get("LANG") or ""
        return "zh" if spoken.startswith("zh") else "en"
    if given not in LANGUAGES:
        raise ControlError(f'--lang: no language "{given}"', why="possible values: en, zh")
    return given
