"""Advice as a value: words, and the commands that they suggest.

    raise ControlError("n2 is stopped", try_=suggest("node start", "n2", note="keeps its data"))

The code that gives advice seldom knows what its reader calls the cluster, and a command for the
wrong cluster could delete its data. So a command stays a list of arguments until it leaves the
program. There `Advisor.render` adds the cluster's name and the shell's quoting.
"""

import os
from collections import namedtuple  # that of `typing` would make `import zraft` a fifth slower
from collections.abc import Iterable
from itertools import takewhile

# Only the harmless commands are listed, so that a forgotten one names its cluster. Exports and
# backups are not among them: a copy of the wrong cluster would be trusted before a deletion.
_ONLY_READS = (
    "cluster status|cluster wait|node list|node inspect|logs|trace|kv get|kv ls|kv scan|kv count"
    "|kv ttl|kv watch|lease list|lease show|queue list|queue show|sqlite list|key list|user list"
    "|user show|role list|role show|snapshot list|snapshot show|fault list|backup list"
    "|backup verify|config show|config validate|host find"
)
_STARTS_NODES = "cluster up|cluster restart|node start|node restart"
_FOR_ONE_HOST = "--here|host rekey|cluster join"
_FOR_NO_CLUSTER = "version|explain|run|check|sim|lab|cluster list|host keys|config init|--help"


class Command(namedtuple("Command", "argv host cluster", defaults=("", None))):
    """A command of zraft that the reader can run."""

    __slots__ = ()

    argv: tuple[str, ...]
    """Its arguments, without `zraft` and `-C`."""
    host: str
    """Where to run it, if not where the advice is read: an address, or words like "each host"."""
    cluster: str | None
    """Its cluster, if that is not the one that the advice is about. "" is none."""

    @property
    def only_reads(self) -> bool:
        """Return whether it is known to do no harm if it reaches the wrong cluster."""
        return self.is_one_of(_ONLY_READS)

    @property
    def starts_nodes(self) -> bool:
        """Return whether it starts the processes of nodes."""
        return self.is_one_of(_STARTS_NODES)

    def is_one_of(self, kinds: str) -> bool:
        """Return whether it has one of these nouns, verbs or flags, which `|` separates."""
        own = takewhile(lambda word: word != "--", self.argv)  # a user's key may look like a flag
        flags = [word for word in own if word.startswith("--")]
        return not {*self.argv[:1], " ".join(self.argv[:2]), *flags}.isdisjoint(kinds.split("|"))


class Advice:
    """One line of words and commands. `+` joins it with more of either."""

    def __init__(self, *parts: str | Command) -> None:
        self.parts = parts

    def __add__(self, other: Text) -> Advice:
        return Advice(*self.parts, *parts_of(other))

    def __radd__(self, other: str) -> Advice:
        return Advice(other, *self.parts)

    def with_flags(self, *words: str) -> Advice:
        """Return the same advice, with more flags in its last command."""
        *before, command = self.parts
        assert isinstance(command, Command), "the note comes after the flags"
        argv = command.argv
        end = argv.index("--") if "--" in argv else len(argv)
        return Advice(*before, command._replace(argv=(*argv[:end], *words, *argv[end:])))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Advice) and self.parts == other.parts

    def __hash__(self) -> int:
        return hash(self.parts)

    def __repr__(self) -> str:
        return f"Advice{self.parts!r}"


Text = Advice | str
"""A line for people, with or without commands."""


def suggest(
    words: str,
    /,
    *arguments: object,
    on: str = "",
    cluster: str | None = None,
    note: str = "",
    **flags: object,
) -> Advice:
    """Return the advice to run one command.

    Args:
        words: the fixed words behind `zraft`, such as "cluster down --here".
        arguments: the values behind them. They may be anything that a user has typed.
        on: see `Command.host`.
        cluster: see `Command.cluster`.
        note: what the command does, or when to run it.
        flags: `dry_run=True` is `--dry-run`, and `n=3` is `-n 3`. None and False are left out.
    """
    options = []
    for name, value in flags.items():
        if value is not None and value is not False:
            flag = "-" * min(len(name), 2) + name.rstrip("_").replace("_", "-")
            options += [flag] if value is True else [flag, _word(value)]
    values = [*map(_word, arguments)]
    if any(value.startswith("-") and value != "-" for value in values):
        options, values = values, [*options, "--"]
    command = Command((*words.split(), *values, *options), on, cluster)
    return Advice(command, f"    {note}") if note else Advice(command)


def _word(value: object) -> str:
    return value.decode(errors="surrogateescape") if isinstance(value, bytes) else str(value)


def joined(separator: str, texts: Iterable[Text]) -> Advice:
    """Return several pieces of advice as one line, like `str.join`."""
    return Advice(*[part for text in texts for part in (separator, *parts_of(text))][1:])


def parts_of(text: Text) -> tuple[str | Command, ...]:
    """Return the words and the commands of a line."""
    return (text,) if isinstance(text, str) else text.parts


def commands_of(text: Text) -> list[Command]:
    """Return the commands of a line."""
    return [part for part in parts_of(text) if isinstance(part, Command)]


class Advisor(namedtuple("Advisor", "cluster is_default home host", defaults=("", False, "", ""))):
    """Renders advice about one cluster. `zraft.topology.paths.advisor_for` makes one."""

    __slots__ = ()

    cluster: str
    """The reader's name for the cluster, or "" if it has none."""
    is_default: bool
    """Whether it is the cluster `default`, and the reader's variables select no other."""
    home: str
    """The cluster's `ZRAFT_HOME`, if the reader's is another one."""
    host: str
    """The host that gives the advice, if the reader may be on another one."""

    def render(self, text: Text) -> str:
        """Return a line whose commands can be pasted into a shell."""
        if isinstance(text, str):
            return text
        is_for_this_host = any(
            command.is_one_of(_FOR_ONE_HOST) and not command.host for command in commands_of(text)
        )
        line = "".join(part if isinstance(part, str) else self._typed(part) for part in text.parts)
        return f"on {self.host}: {line}" if self.host and is_for_this_host else line

    def _typed(self, command: Command) -> str:
        is_for_none = command.is_one_of(_FOR_NO_CLUSTER) or command.cluster == ""
        name = command.cluster or ("" if is_for_none else self.cluster)
        # The shell in which it is pasted may select another cluster than this one did.
        if name == self.cluster and self.is_default and command.only_reads:
            name = ""
        host = command.host
        # Such a name stands for an access file. No other machine knows it, and this one has no
        # nodes.
        if name.startswith("@") and (host or command.starts_nodes):
            name, host = "", host or "a host of the cluster"
        words = " ".join(map(quoted, ["zraft", *(["-C", name] if name else []), *command.argv]))
        if host:
            return f"on {host}: {words}"
        return words if is_for_none or not self.home else f"ZRAFT_HOME={quoted(self.home)} {words}"


def quoted(word: str | bytes | os.PathLike[str]) -> str:
    r"""Return a word as a shell reads it back, byte for byte, in printable characters.

    Control characters and bytes that are not UTF-8 need the form `$'\n'`, which bash, zsh and
    POSIX.1-2024 know.
    """
    import shlex  # most programs never give advice

    text = _word(word)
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
