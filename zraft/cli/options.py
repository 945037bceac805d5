"""Command infrastructure: the global flags, the layout of help, and usage errors.

`command` registers a function as a verb. Its first parameter is the `CommandContext`: typer's
context of the call, extended by the cluster to use, the output and the timeout. Every verb, every
noun and the program itself accept the global flags, so `zraft -C exp1 cluster status` and `zraft
cluster status -C exp1` mean the same. The last one given wins.
"""

import os
import re
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Concatenate

import typer
import typer.core
from typer.main import get_command

from zraft.advice import Advisor
from zraft.cli.durations import parse_duration_ms
from zraft.cli.errors import usage_error
from zraft.cli.guesses import by_spelling, equivalent, for_flag
from zraft.cli.held_warnings import why_with_warnings
from zraft.cli.output import MODES, Output
from zraft.cli.parameters import convert_directly, for_typer, option, switch
from zraft.cli.stdout import STDOUT_PATHS, make_file_private, reserved_stdout
from zraft.cli.words import flags_behind_program, switch_before, with_lists_joined
from zraft.errors import ControlError, Unavailable, ZraftError
from zraft.text import printable
from zraft.topology.paths import (
    ACCESS_FILE_CLUSTER,
    DEFAULT_CLUSTER,
    ClusterFile,
    check_cluster_name,
    cluster_dir,
    refuse_empty_choice,
    selected_cluster,
)
lazy from zraft.cluster.connect.named_file import refresh
lazy from zraft.topology.paths import read_cluster

SETTINGS = {"help_option_names": ["-h", "--help"], "max_content_width": 100}


def _global_flags(
    cluster: str | None = option("NAME", "The cluster to use (env: ZRAFT_CLUSTER).", names="-C"),
    json_: bool = switch("Print one JSON document, as -o json."),
    output: str | None = option("FORMAT", "Output format: table, wide, json or plain.", names="-o"),
    field: str | None = option("A.B", "Print one field of the JSON document."),
    quiet: bool = switch("Print errors only; check the exit code.", names="-q"),
    no_color: bool = switch("Print without colour (env: NO_COLOR)."),
    no_input: bool = switch("Never ask a question; fail instead."),
    timeout: str | None = option("TIME", "How long to wait, e.g. 500ms or 10s."),
    debug: bool = switch("Show the traceback of an internal error.", names="-d"),
) -> None:
    """Declare the global flags. Nothing calls this."""


def _parameters(function: Callable[..., object]) -> list[Any]:
    """Return what typer makes of a function's parameters."""
    app = typer.Typer(add_completion=False)
    app.command()(function := for_typer(function))
    parameters = list(get_command(app).params)
    convert_directly(parameters, function)
    return parameters


GLOBAL_FLAGS = _parameters(_global_flags)

_FOR_THIS_MACHINE = (
    "backup restore",
    "cluster down",
    "cluster join",
    "cluster renew",
    "cluster up",
    "cluster use",
    "config ",
    "doctor",
    "host ",
)
"""The commands that make, run or delete this machine's part of a cluster."""

PRINT_STORED_DATA = re.compile(
    r"zraft (?:call|sql|trace|logs \w+|kv (?:get|scan|ls|watch|txn|cas|incr)|lease (?:show|list)"
    r"|queue (?:show|list)|sqlite (?:shell|undo)|snapshot show|node inspect)"
)
"""The commands whose output is private. Others print data only at times, and see to it then."""


def _with_global_flags(own: list[Any]) -> list[Any]:
    """Return the parameters of a command, of which typer makes `--help` the last, and all flags."""
    own[-1].default = False  # typer would import pydantic to convert None
    return [*own, *GLOBAL_FLAGS]


class CommandContext(typer.Context):
    """The context of one invocation: its cluster, its output and its timeout."""

    may_be_outdated = True
    """Whether to explain exit code 6 by this machine's list of members, if that is outdated."""

    def read_global_flags(self) -> None:
        """Read the global flags after parsing. A flag after the verb overrides one before it.

        Raises:
            ControlError: a flag has an invalid value.
        """
        given = self.parent.given if isinstance(self.parent, CommandContext) else {}
        own = {flag.name: self.params.pop(flag.name) for flag in GLOBAL_FLAGS}
        set_here = {name: value for name, value in own.items() if value not in {None, False}}
        self.given: dict[str, Any] = given | set_here
        self.environ: Mapping[str, str] = os.environ
        self.cluster = self._choose_cluster()
        self.out = self._output()
        self.no_input = "no_input" in self.given or sys.stdin is None or not sys.stdin.isatty()
        timeout = self.given.get("timeout")
        self._timeout_ms = None if timeout is None else parse_duration_ms(timeout, "--timeout")
        if not hasattr(self.command, "list_commands"):  # a verb, so all flags are known
            refuse_empty_choice(self.given.get("cluster"), self.environ, "-C")

    def _choose_cluster(self) -> str:
        name: str = self.given.get("cluster") or selected_cluster(self.environ)
        if name != ACCESS_FILE_CLUSTER:
            return check_cluster_name(name)
        words = self.command_path.partition(" ")[2]
        if not words.startswith(_FOR_THIS_MACHINE):
            return name
        # A plain `down` may be meant for either cluster, and a wrong guess could delete data.
        if "cluster" in self.given or (words == "cluster down" and not self.params["here"]):
            raise ControlError(
                f'"{self.command_path}" does not follow ZRAFT_ACCESS_FILE; nothing was done',
                try_="run it on a host of that cluster, or name one of this machine: -C default",
            )
        return DEFAULT_CLUSTER

    @property
    def directory(self) -> Path:
        """Return the cluster's directory; it may not exist."""
        return cluster_dir(self.cluster, self.environ)

    @property
    def advisor(self) -> Advisor:
        """Return what makes suggested commands reach this cluster."""
        return Advisor(
            self.cluster, self.cluster == DEFAULT_CLUSTER == selected_cluster(self.environ)
        )

    def timeout_ms(self, default_ms: int) -> int:
        """Return `--timeout`, or the default of the command."""
        return default_ms if self._timeout_ms is None else self._timeout_ms

    def cluster_file(self) -> ClusterFile:
        """Return the cluster's description; raise NotRunning if there is no such cluster."""
        if self.cluster == ACCESS_FILE_CLUSTER:
            refresh(self.environ)
        return read_cluster(self.directory)

    def _output(self) -> Output:
        mode = "json" if "json_" in self.given else self.given.get("output") or "table"
        if mode not in MODES:
            raise usage_error(f'-o: no format "{mode}"', MODES, mode)
        return Output(
            stdout=sys.stdout,
            stderr=sys.stderr,
            environ=self.environ,
            mode=mode,
            field=self.given.get("field"),
            quiet="quiet" in self.given,
            no_color="no_color" in self.given,
            advisor=self.advisor,
        )


class ZraftCommand(typer.core.TyperCommand):
    """A verb. Its help shows examples first; its usage errors suggest a correction."""

    context_class = CommandContext
    option_groups: Mapping[str, str] = {}
    """For a long help: the title of each section, and its flags, separated by spaces."""

    def get_params(self, ctx: Any) -> list[Any]:
        """Return its own parameters, `--help` and the global flags."""
        return _with_global_flags(super().get_params(ctx))

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse, and convert parser errors into `ControlError`.

        A command with the argument `program` runs what follows `--`, whatever comes before. The
        parser would drop the `--`, and take the first word for another argument that is missing.
        """
        assert self.callback is not None, "a verb is a function"
        convert_directly(self.params, self.callback)
        args = self.with_empty_values(args)
        parameters = self.get_params(ctx)
        dashes = args.index("--") if "--" in args else len(args)
        own, after = with_lists_joined(args[:dashes], parameters), args[dashes:]
        if all(one.name != "program" for one in self.params):
            return _parse(super().parse_args, self, ctx, own + after)
        if not after:
            return self._parse_without_dashes(ctx, own)
        rest = _parse(super().parse_args, self, ctx, [*own])
        if extra := ctx.params["program"]:
            switch = switch_before(extra[0], own, parameters)
            raise ControlError(
                f"too many arguments before --: {' '.join(extra)}",
                why=switch and f'{switch} takes no value in "{ctx.command_path}"',
                try_=f"{ctx.command_path} --help",
            )
        ctx.params["program"] = after[1:]
        return rest

    def _parse_without_dashes(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse, and point out the flags that were probably meant for the user's command."""
        program, flags = flags_behind_program(args, self.get_params(ctx))
        if not flags:
            return _parse(super().parse_args, self, ctx, args)
        advice = f'put -- before "{printable(program)}" to pass flags to it'
        taken = f"zraft took {printable(' '.join(flags))} as its own; {advice}"
        try:
            rest = _parse(super().parse_args, self, ctx, args)
        except ControlError as error:
            error.advice = (advice, *error.advice)
            raise
        except typer.Exit:  # -h has shown zraft's help
            Output(stdout=sys.stdout, stderr=sys.stderr, environ=os.environ).warning(taken)
            raise
        ctx.out.warning(taken)
        return rest

    def with_empty_values(self, args: list[str]) -> list[str]:
        """Give "" to each option that lacks its optional value (a metavar in brackets).

        typer has no options with an optional value.
        """
        flags = {
            flag
            for one in self.params
            if (one.metavar or "").startswith("[") and (one.metavar or "").endswith("]")
            for flag in one.opts
            if flag.startswith("--")
        }
        end = args.index("--") if "--" in args else len(args)
        return [
            f"{word}=" if word in flags and (at + 1 == end or args[at + 1][:1] == "-") else word
            for at, word in enumerate(args[:end])
        ] + args[end:]

    def invoke(self, ctx: Any) -> Any:
        """Run the command. Its errors get advice on lost contact, and `-C NAME` in commands."""
        if PRINT_STORED_DATA.fullmatch(ctx.command_path):
            make_file_private(ctx.out.stdout)
        # The output of a user's own command stays where it is, and a prompt needs its terminal.
        if (
            ctx.out.machine
            and not (ctx.params.get("program") or ctx.out.is_terminal)
            and STDOUT_PATHS.isdisjoint(map(str, ctx.params.values()))  # it would open stderr
        ):
            ctx.with_resource(reserved_stdout(ctx.out))
        try:
            code = super().invoke(ctx)
            if not code:
                ctx.out.stdout.flush()  # a result that a full disk refuses is no success
            return code
        except BrokenPipeError, typer.Exit:  # no report follows these
            raise
        except ZraftError as error:
            ctx.out.held_warnings.attach_to(error)
            error.why = why_with_warnings(error.why, error)
            if error.exit_code == Unavailable.exit_code and ctx.may_be_outdated:
                from zraft.cluster.connect.outdated import diagnose  # only after a failure

                if (advice := diagnose(ctx.directory)) is not None:
                    advice.add_to(error)
            error.render_advice(ctx.advisor)
            raise
        except Exception as error:
            ctx.out.held_warnings.attach_to(error)
            raise
        finally:
            ctx.out.held_warnings.write()

    def format_help(self, ctx: Any, formatter: Any) -> None:
        """Write what it does, examples, then the options."""
        _format_help(self, ctx, formatter)


class ZraftGroup(typer.core.TyperGroup):
    """A noun, or the program itself. It also guesses what a mistyped command means."""

    context_class = CommandContext

    def get_params(self, ctx: Any) -> list[Any]:
        """Return `--help` and the global flags."""
        return _with_global_flags(super().get_params(ctx))

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse like a verb. A noun on its own, or with `help`, prints its help."""
        if args[:1] in ([], ["help"]):
            args = [*args[1:], "--help"]
        return _parse(super().parse_args, self, ctx, args)

    def format_help(self, ctx: Any, formatter: Any) -> None:
        """Write what it is, examples, the verbs, then the options."""
        _format_help(self, ctx, formatter)

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        """Return the command, or raise ControlError with the nearest match."""
        word = args[0]
        if self.get_command(ctx, word) is None:
            path = ctx.command_path
            meant = [f"zraft {one}" for one in self._guess(ctx, args)]
            raise ControlError(
                f'no such command "{path} {word}"',
                why=f'the commands of "{path}" are {", ".join(self.list_commands(ctx))}',
                try_=tuple(f'did you mean "{guess}"?' for guess in meant) or f"{path} --help",
            )
        return super().resolve_command(ctx, args)

    def _guess(self, ctx: Any, args: list[str]) -> list[str]:
        """Return the commands that wrong words may mean: `status` is `cluster status`."""
        above, word = ctx.command_path.split()[1:], args[0].lower()
        known = self.list_commands(ctx)
        below = {name: self.get_command(ctx, name) for name in known}
        homes = [
            f"{name} {word}"
            for name, group in below.items()
            if isinstance(group, typer.core.TyperGroup) and word in group.list_commands(ctx)
        ]
        if ours := equivalent([*above, word, *args[1:]]):
            return [ours, *(home for home in homes if home != ours)]
        meant = by_spelling(above, word, known)
        return homes or ([meant] if meant else [])


class GroupWithDefault(ZraftGroup):
    """A noun that runs one of its verbs if you name none."""

    default_verb: str

    def with_verb(self, args: list[str]) -> list[str]:
        """Return the arguments with a verb, if they have none."""
        return args if {*args} & {*self.commands, "-h", "--help"} else [self.default_verb, *args]

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Add the verb first."""
        return super().parse_args(ctx, self.with_verb(args))


def _parse(
    parse: Callable[[Any, list[str]], list[str]], command: Any, ctx: Any, args: list[str]
) -> list[str]:
    try:
        rest = parse(ctx, args)
    except typer.TyperException as error:
        raise _translate(error, command, ctx) from None
    ctx.read_global_flags()
    return rest


def _format_help(command: Any, ctx: Any, formatter: Any) -> None:
    """Write the description, examples, usage, commands, arguments and flags, in this order."""
    formatter.write_text(command.help)
    if command.epilog:
        with formatter.section("Examples"):
            formatter.write("".join(f"  {example}\n" for example in command.epilog.splitlines()))
    group = isinstance(command, typer.core.TyperGroup)
    arguments = [one for one in command.params if one.param_type_name == "argument"]
    words = ["COMMAND"] if group else [_usage_word(argument) for argument in arguments]
    formatter.write("\n")
    formatter.write_usage(ctx.command_path, " ".join([*words, "[OPTIONS]"]))
    if group:
        below = [(name, command.get_command(ctx, name)) for name in command.list_commands(ctx)]
        _section(formatter, "Commands", [(name, _first_sentence(one.help)) for name, one in below])
    rows = [(re.sub(r"[\[\]]", "", one.metavar), one.help) for one in arguments if one.help]
    _section(formatter, "Arguments", rows)
    options = {_name(one): one for one in command.params if one not in arguments}
    groups = {} if group else command.option_groups
    sections = {title: [*map(options.pop, flags.split())] for title, flags in groups.items()}
    for title, members in {**sections, "Options": [*options.values()]}.items():
        records = [one.get_help_record(ctx) for one in members]
        _section(formatter, title, [(flag, _one_bracket(text)) for flag, text in records])
    shared = [*GLOBAL_FLAGS, command.get_help_option(ctx)]
    _section(formatter, "Global options", [one.get_help_record(ctx) for one in shared])


def _section(formatter: Any, title: str, rows: Sequence[tuple[str, str]]) -> None:
    if rows:
        with formatter.section(title):
            formatter.write_dl(rows)


def _usage_word(argument: Any) -> str:
    """Return an argument as the usage line shows it: in brackets if it is optional."""
    name = str(argument.metavar)
    return name if argument.required or name.startswith("[") else f"[{name}]"


def _one_bracket(text: str) -> str:
    """Join the bounds of a number with the default that typer has put behind them."""
    return re.sub(r"\[([^\[\]]*)\]  \[([^\[\]]*)\]$", r"[\2; \1]", text)


def _first_sentence(text: str) -> str:
    return " ".join(text.partition("\n\n")[0].split()).partition(". ")[0].rstrip(".")


def _translate(error: typer.TyperException, command: Any, ctx: Any) -> ControlError:
    """Turn an error of the parser into ours: what, why, and what to try.

    typer exports only the base class of its exceptions, so we tell them apart by name.
    """
    path, message = ctx.command_path, error.message.rstrip(".")
    flag = getattr(error, "option_name", "")
    parameter: Any = getattr(error, "param", None)
    name = "" if parameter is None else _name(parameter)
    meant, extras = None, 0
    match type(error).__name__:
        case "NoSuchOption":
            what = f'no such flag {flag} for "{path}"'
            options = (option for known in command.get_params(ctx) for option in known.opts)
            known = sorted({option for option in options if option.startswith("--")})
            meant = for_flag(path.split()[1:], flag, known)
        case "MissingParameter":
            kind = "flag" if name.startswith("-") else "argument"
            what = f'"{path}" needs the {kind} {name}'
        case "BadOptionUsage":
            what = f"{flag} takes no value" if "not take" in message else f"{flag} needs a value"
        case "BadParameter":
            what = f"{name}: {message}"
        case _:
            what, extras = re.subn(
                r"Got unexpected extra argument\(s\) \((.*)\)", r"too many arguments: \1", message
            )
    guess = [f"did you mean {meant}?"] if meant else []
    if extras:
        guess = ["put quotes around an argument that has spaces"]
        if all(known.param_type_name == "option" for known in command.get_params(ctx)):
            guess = ["give each value after its flag, in quotes if it has spaces"]
    if not meant and re.match(r"-\d|\S*\s", flag):  # a negative number, or SQL with a comment
        guess = [f"{path} -- …    (what follows -- is not a flag, even if it starts with -)"]
    return ControlError(what, try_=(*guess, f"{path} --help"))


def _name(parameter: Any) -> str:
    """Return the name that users know a parameter by: `--nodes`, `TARGET`."""
    longest = str(max(parameter.opts, key=len))
    return longest if longest.startswith("-") else str(parameter.metavar).strip("[].")


def noun(
    name: str, text: str, examples: Sequence[str], group: type[ZraftGroup] = ZraftGroup
) -> typer.Typer:
    """Return the group that holds a noun's verbs."""
    return typer.Typer(
        name=name,
        cls=group,
        help=text,
        epilog="\n".join(examples),
        add_completion=False,
        rich_markup_mode=None,
        context_settings=SETTINGS,
    )


def command[Code: int | None, **P](
    app: typer.Typer,
    path: str,
    *,
    examples: Sequence[str] = (),
    kind: type[ZraftCommand] = ZraftCommand,
    groups: Mapping[str, str] | None = None,
) -> Callable[
    [Callable[Concatenate[CommandContext, P], Code]], Callable[Concatenate[CommandContext, P], Code]
]:
    """Register a function as a verb, such as "cluster status". It may return an exit code.

    `groups` divides a long list of options; see `ZraftCommand.option_groups`.
    """
    if groups is not None:
        kind = type(kind.__name__, (kind,), {"option_groups": groups})
    register = app.command(
        path.rpartition(" ")[2],
        cls=kind,
        epilog="\n".join(examples),
        context_settings=SETTINGS,
    )

    def add(
        function: Callable[Concatenate[CommandContext, P], Code],
    ) -> Callable[Concatenate[CommandContext, P], Code]:
        register(for_typer(function))
        return function

    return add
