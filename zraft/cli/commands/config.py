"""`zraft config`: the settings of a cluster, and where each value comes from."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Annotated

import msgspec
import tomli_w

from zraft.advice import suggest
from zraft.cli.options import CommandContext, command, noun
from zraft.cli.output import plural
from zraft.cli.parameters import argument, option, switch
from zraft.errors import ConfigError, ControlError, NotRunning
from zraft.inputs.settings import Settings
from zraft.protocol.results import Result
from zraft.system.files import fsync
from zraft.text import escape_controls_in_json
lazy from zraft.cli.errors import usage_error
lazy from zraft.cli.shared.values import write_bytes
lazy from zraft.cluster.checks.settings import Sections, by_key
lazy from zraft.cluster.connect.supervisors.record import find_cluster, recorded_config
lazy from zraft.cluster.settings_resolver import (
    Given,
    OtherMachine,
    Resolved,
    check_new_code,
    find_machine,
    resolve_settings,
)
lazy from zraft.config import (
    DEFAULT_FILE,
    READY_MADE,
    RECORDED,
    Config,
    check_owner,
    given_keys,
    load_config,
    ready_made_file,
    to_jsonable,
)
lazy from zraft.machine.object_settings import found_here
lazy from zraft.storage.private import sync_names

app = noun(
    "config",
    "Write, check and show the settings of a cluster.",
    ["zraft config init", "zraft config validate zraft.toml", "zraft config show --origin"],
)


def _settings_path(text: str) -> Path:
    """Return a path that stands for ready-made settings only if `text` is their bare name."""
    path = Path(text)  # this drops the "./" of "./wan"
    is_mistakable = str(path) in READY_MADE and text not in READY_MADE
    return path.absolute() if is_mistakable else path


ConfigFile = Annotated[
    Path | None,
    option(
        "FILE",
        "Settings: a TOML file, classroom, dev or wan.",
        names="--config",
        parser=_settings_path,
    ),
]


def cluster_settings(
    run: CommandContext,
    file: Path | None,
    faults: bool | None,
    machine: str | None,
    objects: Sequence[str] = (),
    like: Config | None = None,
    *,
    data: str | None = None,
    is_new_code: bool = False,
) -> Settings | None:
    """Return all settings for `cluster up`; None if none are given, to keep the recorded ones.

    `faults`, `machine`, `objects` and `data` (`--dir`) are the values of flags. `resolve_settings`
    has the rules.

    Raises:
        ConfigError: impossible settings, or a state machine that cannot be loaded.
        ControlError: the cluster has another state machine.
    """
    flags: dict[str, object] = {} if machine is None else {"machine.name": machine}
    if faults is not None:
        flags["testing.faults"] = "allowed" if faults else "refused"
    given = Given(file, run.environ, flags, objects=objects)
    recorded = _recorded(run, data)
    try:
        resolved = resolve_settings(given, recorded, like=like)
    except OtherMachine as error:
        raise _other_machine(run, error) from None
    _warn(run, resolved)
    if not (file or objects or given_keys(resolved.origins)):
        return None
    if is_new_code:  # and not that of a backup; a file or a variable may name classes too
        check_new_code(resolved.config.machine, recorded)
    return resolved.settings


def _warn(run: CommandContext, resolved: Resolved) -> None:
    for key, warning in resolved.warnings.items():
        run.out.warning(f"{resolved.origins[key]}: {warning}")


def temporary_settings(
    run: CommandContext,
    file: Path | None,
    variables: Mapping[str, str],
    overrides: Mapping[str, object],
    objects: Sequence[str] = (),
) -> Settings:
    """Return all settings for a cluster that tests run against, with those of its flags.

    It always allows faults. ./zraft.toml is not read, because that describes a real cluster.

    Raises:
        ConfigError: impossible settings, or a state machine that cannot be loaded.
    """
    flags = {**overrides, "testing.faults": "allowed"}
    resolved = resolve_settings(Given(file or {}, variables, flags, objects=objects))
    _warn(run, resolved)
    return resolved.settings


def _recorded(run: CommandContext, data: str | None = None) -> Config | None:
    """Return the settings of the cluster; None if there is no such cluster yet."""
    cluster = find_cluster(Path(data or run.directory))  # a moved disk has no link to it yet
    return None if cluster is None else recorded_config(cluster)


def _other_machine(run: CommandContext, error: OtherMachine) -> ControlError:
    return ControlError(
        f'cluster "{run.cluster}" replicates {error.recorded}, not {error.wanted}',
        why=error.why,
        try_=(
            suggest("cluster up", state_machine=error.wanted, cluster="NEW"),
            suggest("cluster down --purge") + "  (deletes its data), then repeat the command",
        ),
    )


class EffectiveSettings(Result, tag="zraft.config.show/1"):
    """Settings, a sentence about what they are, and the origin of each dotted key."""

    cluster: str
    about: str
    settings: Sections
    origins: dict[str, str]


def effective_settings(run: CommandContext, file: Path | None) -> EffectiveSettings:
    """Return the settings that `config show` prints.

    If settings were given here (a file, the environment), these are what `up` would use now;
    without any, a cluster that exists keeps those that it has recorded.
    """
    base = None
    with contextlib.suppress(ConfigError):  # settings that cannot be used are still shown, below
        base = _recorded(run)
    config, origins = load_config(file, run.environ, {}, recorded=base)
    path = str(run.directory / "cluster.toml")
    here = to_jsonable(config)
    if file is not None or given_keys(origins):
        origins = {key: path if origin == RECORDED else origin for key, origin in origins.items()}
        return EffectiveSettings(run.cluster, "what zraft cluster up would use here", here, origins)
    try:
        recorded = run.cluster_file().settings
    except NotRunning:
        about = f'the defaults, because there is no cluster "{run.cluster}" yet'
        return EffectiveSettings(run.cluster, about, here, origins)
    stored = {f"{section}.{key}" for section, keys in recorded.items() for key in keys}
    merged = {section: {**keys, **recorded.get(section, {})} for section, keys in here.items()}
    origins = {key: path if key in stored else "default" for key in origins}
    return EffectiveSettings(
        run.cluster, f'the settings of cluster "{run.cluster}"', merged, origins
    )


@command(
    app,
    "config show",
    examples=[
        "zraft config show --origin",
        "zraft config show --config classroom",
        "zraft config show --field settings.timing.election_min_ms",
    ],
)
def show(
    run: CommandContext,
    origin: bool = switch("Show where each value comes from."),
    file: ConfigFile = None,
) -> None:
    """Show all settings with their effective values.

    Flags override the environment, and that overrides ./zraft.toml, or else the settings that the
    cluster has recorded. Other keys have their defaults.
    """
    result = effective_settings(run, file)

    def human() -> None:
        run.out.message(run.out.paint_err(f"# {result.about}", "dim"))
        if origin:
            values = by_key(result.settings).items()
            rows = [(key, _toml(value), result.origins[key]) for key, value in values]
            run.out.table(("KEY", "VALUE", "ORIGIN"), rows)
        else:
            _print_toml(run, tomli_w.dumps(result.settings))

    run.out.result(result, human)


class Written(Result, tag="zraft.config.init/1"):
    """A new settings file."""

    file: str
    source: str = msgspec.field(name="from")


@command(
    app,
    "config init",
    examples=["zraft config init", "zraft config init --from classroom slow.toml"],
)
def init(
    run: CommandContext,
    file: Path | None = argument(
        "[FILE]", "The file to write (default: zraft.toml).", default=None
    ),
    source: str = option(
        "KIND",
        "Settings to start from: default, dev, classroom or wan.",
        default="default",
        names="--from",
    ),
    force: bool = switch("Replace the file if it exists."),
) -> None:
    """Write a settings file that explains every key. zraft cluster up reads ./zraft.toml.

    All keys of the default file are commented out, so that you keep getting the defaults of newer
    versions for what you do not change.
    """
    if source not in READY_MADE:
        raise usage_error(f'--from: no settings "{source}"', READY_MADE, source)
    path = file or Path(DEFAULT_FILE)
    text = ready_made_file(source).read_text(encoding="utf-8")
    if source == "default":
        text = "\n".join(_commented(line) for line in text.splitlines()) + "\n"
    try:
        with path.open("w" if force else "x", encoding="utf-8") as out:
            out.write(text)
            out.flush()
            if path.is_file():  # emptied by a power cut, it would stand for the defaults
                fsync(out.fileno())
                sync_names(path)
    except FileExistsError as error:
        raise ControlError(
            f"{path} already exists",
            why="it may hold your settings",
            try_="replace it with --force",
        ) from error
    result = Written(str(path), source)
    line = f"wrote {path}; edit it, then run: " + suggest("config validate", path)
    run.out.result(result, lambda: run.out.line(line))


def _commented(line: str) -> str:
    is_key = bool(line) and not line.startswith(("#", "["))
    return f"#{line}" if is_key else line


class Valid(Result, tag="zraft.config.validate/1"):
    """What a valid settings file sets, by dotted key."""

    file: str
    settings: dict[str, object]


@command(
    app,
    "config validate",
    examples=["zraft config validate", "zraft config validate slow.toml --json"],
)
def validate(
    run: CommandContext,
    file: Path | None = argument(
        "[FILE]", "The file to check (default: zraft.toml).", default=None, parser=_settings_path
    ),
) -> None:
    """Check a settings file without the environment. Exit 78 if it is invalid."""
    path = file or Path(DEFAULT_FILE)
    if file is None and path.exists():
        check_owner(path)
    config, origins = load_config(path, {}, {})
    _warn(run, Resolved(config, origins))
    find_machine(config.machine)
    found_here(config.machine)
    flat = by_key(to_jsonable(config))
    given = {key: flat[key] for key, origin in origins.items() if origin != "default"}
    result = Valid(str(path), given)

    def human() -> None:
        _print_toml(run, "".join(f"{key} = {_toml(value)}\n" for key, value in given.items()))
        run.out.message(f"{path} is valid; it sets {plural(len(given), 'key')}")

    run.out.result(result, human)


def _print_toml(run: CommandContext, text: str) -> None:
    """Print UTF-8 in any locale. What could control a terminal gets JSON's escapes, as in TOML."""
    write_bytes(run.out, escape_controls_in_json(text).encode())


def _toml(value: object) -> str:
    """Return a value as it stands in a settings file."""
    return tomli_w.dumps({"value": value}).removeprefix("value = ").rstrip("\n")
