"""`zraft completion`: completion scripts for bash, zsh and fish, and the words that they offer.

At every Tab, a script calls `zraft completion words -- WORD…`, where the last word is incomplete.
Users have installed those scripts, so that command stays.
The words come from the command tree and from files: the names of clusters and nodes. Only the ids
of faults require a request to the cluster. If something fails, there is no suggestion, and no
message.

typer can complete commands and flags, too. We do not use that, because in zsh and fish it imports
rich at every Tab, which takes two thirds longer (547 against 322 ms of processor time).
"""

import contextlib
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from zraft.cli.errors import EXIT_OK
from zraft.cli.options import GLOBAL_FLAGS, CommandContext, command, noun
from zraft.cli.output import MODES, document_of
from zraft.cli.parameters import argument
from zraft.errors import ZraftError
from zraft.topology.paths import cluster_dir, read_cluster_file, state_root
lazy from zraft.cli.main import make_program
lazy from zraft.cluster.connect.targets import WORDS
lazy from zraft.cluster.control import Cluster
lazy from zraft.events.catalog import EVENTS
lazy from zraft.faults.crashpoints import POINTS
lazy from zraft.lab.exercises.catalog import EXERCISES
lazy from zraft.lab.lesson import load, names

app = noun(
    "completion",
    "Complete commands, flags, nodes, faults and events in your shell.",
    ['eval "$(zraft completion bash)"', "zraft completion fish | source"],
)

BASH = r"""
_zraft() {
    local line
    COMPREPLY=()
    while IFS= read -r line; do
        COMPREPLY+=("${line%%$'\t'*}")
    done < <(zraft completion words -- "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null)
    case "${COMPREPLY[*]}" in
        *[=:]) compopt -o nospace ;;
    esac
}
complete -o default -F _zraft zraft
"""

ZSH = r"""
#compdef zraft
_zraft() {
    local line text
    local -a found
    while IFS= read -r line; do
        text=${line%%$'\t'*}
        text=${text//:/\\:}
        found+=("$text:${line#*$'\t'}")
    done < <(zraft completion words -- "${(@)words[2,CURRENT]}" 2>/dev/null)
    if (( ${#found} )); then
        _describe zraft found
    else
        _files
    fi
}
compdef _zraft zraft
"""

FISH = r"""
function __zraft_words
    set -l given (commandline -opc)
    set -e given[1]
    set -l token (commandline -ct)
    set -l found (zraft completion words -- $given "$token" 2>/dev/null)
    if test (count $found) -gt 0
        printf '%s\n' $found
    else
        __fish_complete_path "$token"
    end
end
complete -c zraft -f -a '(__zraft_words)'
"""


class Completion(NamedTuple):
    """A completion candidate and its description."""

    text: str
    help: str = ""


class CursorContext(NamedTuple):
    """Where the user pressed Tab: the command, the position in it, and the cluster."""

    command: Any  # a click command
    positionals: int  # given so far
    option: Any | None  # the option whose value comes next
    cluster: str | None


@command(app, "completion bash", examples=['eval "$(zraft completion bash)"'])
def bash(run: CommandContext) -> int:
    """Print the completion script for bash. Add the example to your ~/.bashrc."""
    return _print_script(run, "bash", BASH)


@command(app, "completion zsh", examples=["zraft completion zsh > ~/.zfunc/_zraft"])
def zsh(run: CommandContext) -> int:
    """Print the completion script for zsh.

    Save it as _zraft in a directory of your $fpath, or eval it after compinit.
    """
    return _print_script(run, "zsh", ZSH)


@command(app, "completion fish", examples=["zraft completion fish | source"])
def fish(run: CommandContext) -> int:
    """Print the completion script for fish.

    Save it as ~/.config/fish/completions/zraft.fish.
    """
    return _print_script(run, "fish", FISH)


def _print_script(run: CommandContext, shell: str, script: str) -> int:
    document = document_of("zraft.completion/1", shell=shell, script=script)
    run.out.result(document, lambda: run.out.value(script.strip()))
    return EXIT_OK


@command(app, "completion words", examples=["zraft completion words -- node kill ''"])
def words(
    run: CommandContext,
    typed: list[str] | None = argument(
        "WORD...", "The words typed so far; the last one is incomplete.", default=None
    ),
) -> None:
    """Print the words that may come next, one per line. The completion scripts call this."""
    given = typed or [""]
    found = list(suggest(make_program(), given, run.environ))
    document = document_of(
        "zraft.completion.words/1", words=[{"word": word.text, "help": word.help} for word in found]
    )

    def human() -> None:
        for word in found:
            run.out.value(f"{word.text}\t{word.help}")

    run.out.result(document, human)


# ---------------------------------------------------------------------------------------- the tree


def suggest(program: Any, typed: Sequence[str], environ: Mapping[str, str]) -> Iterator[Completion]:
    """Yield the completions of the last typed word."""
    *before, incomplete = typed
    moment = _walk(program, before)
    if moment is None:
        return
    head = ""
    option, _, rest = incomplete.partition("=")
    if moment.option is None and option.startswith("--") and option != incomplete:
        moment = moment._replace(option=_option(moment.command, option))
        head, incomplete = f"{option}=", rest
    if moment.option is None and incomplete.startswith("-"):
        found: Iterable[Completion] = _flags(moment.command)
    elif moment.option is None and hasattr(moment.command, "list_commands"):
        found = _commands(moment.command)
    else:
        found = _values(moment, incomplete, environ)
    for word in found:
        if word.text.startswith(incomplete):
            yield Completion(head + word.text, word.help)


def _walk(program: Any, before: Sequence[str]) -> CursorContext | None:
    """Follow the complete words through the tree; None if one of them is unknown."""
    moment = CursorContext(program, 0, None, None)
    literal = False
    for word in before:
        if moment.option is not None:
            cluster = word if moment.option.name == "cluster" else moment.cluster
            moment = moment._replace(option=None, cluster=cluster)
        elif word == "--" and not literal:
            literal = True
        elif word.startswith("-") and word != "-" and not literal:
            option = _option(moment.command, word.partition("=")[0])
            if option is not None and not option.is_flag and "=" not in word:
                moment = moment._replace(option=option)
        elif hasattr(moment.command, "get_command"):
            below = moment.command.get_command(None, word)
            if below is None:
                return None
            moment = moment._replace(command=below)
        else:
            moment = moment._replace(positionals=moment.positionals + 1)
    return moment


def _option(command: Any, flag: str) -> Any | None:
    for parameter in (*command.params, *GLOBAL_FLAGS):
        if flag in (*parameter.opts, *parameter.secondary_opts):
            return parameter
    return None


def _flags(command: Any) -> Iterator[Completion]:
    for parameter in (*command.params, *GLOBAL_FLAGS):
        if parameter.param_type_name == "option":
            for flag in (*parameter.opts, *parameter.secondary_opts):
                if flag.startswith("--"):
                    yield Completion(flag, parameter.help or "")
    yield Completion("--help", "Show help and exit.")


def _commands(group: Any) -> Iterator[Completion]:
    for name in group.list_commands(None):
        below = group.get_command(None, name)
        yield Completion(name, (below.help or "").partition("\n")[0])


# ------------------------------------------------------------------------------------- the values


def _values(
    moment: CursorContext, incomplete: str, environ: Mapping[str, str]
) -> Iterator[Completion]:
    """Yield the values of a flag or an argument, chosen by its metavar."""
    parameter = moment.option
    if parameter is None:
        arguments = [p for p in moment.command.params if p.param_type_name == "argument"]
        if not arguments:
            return
        parameter = arguments[min(moment.positionals, len(arguments) - 1)]
    kinds = str(parameter.metavar or "").split()  # "TARGET [POINT]": one after the other
    kind = kinds[min(moment.positionals, len(kinds) - 1)].strip("[].") if kinds else ""
    cluster = moment.cluster or environ.get("ZRAFT_CLUSTER") or None
    if (find := _BY_KIND.get(kind)) is not None:
        yield from find(cluster, environ)
    elif kind in {"TARGET", "TARGETS", "GROUP", "NODE", "FROM:TO"}:
        head = incomplete[: max(incomplete.rfind(","), incomplete.rfind(":")) + 1]
        yield from (Completion(head + text, about) for text, about in _targets(cluster, environ))
    elif parameter.name == "cluster":
        yield from _clusters(environ)


def _targets(cluster: str | None, environ: Mapping[str, str]) -> Iterator[Completion]:
    with contextlib.suppress(ZraftError):
        file = read_cluster_file(cluster_dir(cluster or "default", environ))
        yield from (Completion(name, "a node") for name in file.names)
    yield from (Completion(word, "whichever node that is when the command runs") for word in WORDS)


def _clusters(environ: Mapping[str, str]) -> Iterator[Completion]:
    root = state_root(environ)
    with contextlib.suppress(OSError):
        for name in sorted(os.listdir(root)):
            if (Path(root) / name / "cluster.toml").exists():
                yield Completion(name, "a cluster")


def _faults(cluster: str | None, environ: Mapping[str, str]) -> Iterator[Completion]:
    with contextlib.suppress(ZraftError):
        for fault in Cluster.open(cluster or "default", environ).faults.list():
            yield Completion(fault.id, fault.kind)


def _events(cluster: str | None, environ: Mapping[str, str]) -> Iterator[Completion]:
    yield from (Completion(name, event.meaning) for name, event in EVENTS.items())


def _exercises(cluster: str | None, environ: Mapping[str, str]) -> Iterator[Completion]:
    yield from (Completion(name, one.function) for name, one in EXERCISES.items())


def _lessons(cluster: str | None, environ: Mapping[str, str]) -> Iterator[Completion]:
    yield from (Completion(name, load(name).title) for name in names())


def _points(cluster: str | None, environ: Mapping[str, str]) -> Iterator[Completion]:
    yield from (Completion(name, text) for name, text in POINTS.items())


def _fixed(*texts: str) -> Callable[[str | None, Mapping[str, str]], Iterator[Completion]]:
    return lambda cluster, environ: (Completion(text) for text in texts)


_BY_KIND: dict[str, Callable[[str | None, Mapping[str, str]], Iterator[Completion]]] = {
    "ID": _faults,
    "EVENT": _events,
    "EXERCISE": _exercises,
    "LESSON": _lessons,
    "GLOBS": _events,
    "POINT": _points,
    "FORMAT": _fixed(*MODES),
    "LEVEL": _fixed("linearizable", "lease", "stale"),
    "CONDITION": _fixed("leader", "converged", "up="),
    "STATE": _fixed("running", "waiting", "delayed", "dead"),
    "PART": _fixed("meta", "wal", "snapshot"),
}
