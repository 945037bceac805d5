"""The reference of the command line: the `--help` of every command, as Markdown."""

import inspect
import re
import textwrap
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from zraft.cli.main import GROUPS, make_program
from zraft.cli.options import GLOBAL_FLAGS

LEFT_OUT = {"Commands", "Global options"}  # the table of contents and the index have them


class MarkdownHelp:
    """Takes the place of the formatter to which a command writes its help."""

    def __init__(self) -> None:
        self.blocks: list[str] = []
        self._section = ""

    @contextmanager
    def section(self, title: str) -> Iterator[None]:
        self._section = title
        yield

    def write_text(self, text: str) -> None:
        for paragraph in inspect.cleandoc(text).split("\n\n"):
            if paragraph.startswith("\b"):  # marks one that must not be wrapped
                self.write(paragraph.lstrip("\b\n"))
            else:
                self.blocks.append(escaped(paragraph))

    def write(self, text: str) -> None:
        if text.strip():
            self.blocks.append(f"```\n{textwrap.dedent(text).rstrip()}\n```")

    def write_usage(self, path: str, arguments: str) -> None:
        self.blocks.append(f"Usage: `{path} {arguments}`")

    def write_dl(self, rows: Sequence[tuple[str, str]]) -> None:
        if self._section not in LEFT_OUT:
            self.blocks.append(_table(self._section, [(f"`{name}`", text) for name, text in rows]))


def pages() -> dict[str, str]:
    """Return the index and a page for each noun, by their paths in the site."""
    program = make_program()
    root = program.context_class(program, info_name="zraft")
    texts = {
        f"commands/{noun.info_name}.md": "\n\n".join(_help(noun, depth=1)) for noun in _below(root)
    }
    flags = [flag.get_help_record(root) for flag in GLOBAL_FLAGS]
    index = [
        "# Commands",
        (
            "`--help` prints the same texts. "
            "[Exit codes](../reference/exit-codes.md) has what commands return."
        ),
        *map(_group, GROUPS),
        "## Global options",
        _table("Options", [(f"`{name}`", text) for name, text in flags]),
    ]
    return {"commands/index.md": "\n\n".join(index), **texts}


def escaped(text: str) -> str:
    """Return plain text as one line of Markdown. What is in backticks stays code."""
    line = " ".join(text.split())
    return re.sub(r"(`.*?`)|[\\*<\[|]", lambda found: found[1] or f"&#{ord(found[0])};", line)


def _group(title: str) -> str:
    """Return a section of the index, as `zraft --help` has it."""
    rows = [
        (f"[`{name}`]({name.split()[0]}.md#zraft-{name.replace(' ', '-')})", text)
        for name, text in GROUPS[title].items()
    ]
    return f"## {title}\n\n{_table('zraft …', rows)}"


def _below(context: Any) -> Iterator[Any]:
    """Yield the context of each subcommand."""
    group = context.command
    for name in group.list_commands(context) if hasattr(group, "list_commands") else ():
        command = group.get_command(context, name)
        yield command.context_class(command, info_name=name, parent=context)


def _help(context: Any, depth: int) -> Iterator[str]:
    yield f"{'#' * depth} {context.command_path}"
    written = MarkdownHelp()
    context.command.format_help(context, written)
    yield from written.blocks
    for verb in _below(context):
        yield from _help(verb, depth + 1)


def _table(title: str, rows: Sequence[tuple[str, str]]) -> str:
    lines = [f"| {name} | {escaped(text)} |" for name, text in rows]
    return "\n".join([f"| {title} | |", "|---|---|", *lines])
