"""Settings: loaded from a TOML file, the environment and flags into validated, frozen structs.

    flags  >  environment  >  the file given, or ./zraft.toml  >  defaults

For a cluster that exists, its recorded settings take the place of the last two, unless there is a
file. A file replaces them all, but it allows faults only by name.

This module reads one file and ignores nothing in it. An unknown section or key, or a value that
breaks a rule, is rejected before any process starts, with an error that names the source, the key,
the value and the rule. configs/default.toml documents every key; a test compares it with the
defaults below.

Keys are `section.name`. The environment variable for `timing.election_min_ms` is
`ZRAFT_TIMING_ELECTION_MIN_MS`. The last part of a name is the unit of a bare number; a string may
carry its own unit, such as "64 MiB" or "2min".
"""

import os
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Annotated, Any, Literal, NoReturn, get_args, get_origin

import msgspec
from msgspec import Meta, Struct, field

from zraft.advice import Advice, quoted, suggest
from zraft.errors import ConfigError
from zraft.inputs import units
from zraft.inputs.files import name_of, parse_toml, read_text
from zraft.inputs.settings import Settings, joined_if_list, split_by_format
from zraft.system.owners import other_owner

KIB = 1024
MIB = 1024 * KIB
DEFAULT_FILE = "zraft.toml"
READY_MADE = ("default", "dev", "classroom", "wan")
MAX_FILE_BYTES = MIB
EXPLAIN = suggest("config init example.toml", note="(writes a file that explains every key)")
RECORDED = "cluster.toml"  # the origin of a value that a cluster keeps
BUILT_IN_MACHINE = "zraft.machine.kv:KV"

Millis = Annotated[int, Meta(ge=1, le=3_600_000)]
Seconds = Annotated[int, Meta(ge=1, le=86_400)]
Count = Annotated[int, Meta(ge=1, le=10_000_000)]
Bytes = Annotated[int, Meta(ge=1, le=1024 * MIB)]
RequestBytes = Annotated[int, Meta(ge=4 * KIB, le=MIB - 4 * KIB)]
SegmentBytes = Annotated[int, Meta(ge=64 * KIB, le=1024 * MIB)]
BlockBytes = Annotated[int, Meta(ge=4 * KIB, le=16 * MIB)]
BufferBytes = Annotated[int, Meta(ge=KIB, le=1024 * MIB)]
Text = Annotated[str, Meta(max_length=1000)]

_SWITCH_WORDS = dict.fromkeys(("true", "yes", "on", "1"), True) | dict.fromkeys(
    ("false", "no", "off", "0"), False
)

_OUTLIVE_A_FILE = ("testing.faults", "machine.name", "machine.directory", "machine.objects")
"""The recorded keys that a file changes only if it names them."""

Origins = dict[str, str]
"""Dotted key → the source of its value: `default`, `RECORDED`, a file, a variable or a flag."""


class Timing(Struct, frozen=True, forbid_unknown_fields=True):
    """Raft's timers and the rules that depend on them."""

    election_min_ms: Millis = 150
    election_max_ms: Millis = 300
    heartbeat_ms: Millis = 50
    pre_vote: bool = True
    check_quorum: bool = True
    disconnect_hint: bool = True
    stall_grace: bool = True


class Replication(Struct, frozen=True, forbid_unknown_fields=True):
    """How much a leader sends to one follower without acknowledgement, and how soon."""

    max_inflight_messages: Annotated[int, Meta(ge=1, le=10_000)] = 64
    max_inflight_bytes: Bytes = MIB
    max_batch_bytes: Annotated[int, Meta(ge=4 * KIB, le=16 * MIB)] = 256 * KIB
    thrifty: bool = True


class Storage(Struct, frozen=True, forbid_unknown_fields=True):
    """The write-ahead log on disk."""

    segment_bytes: SegmentBytes = 16 * MIB
    prealloc_bytes: BlockBytes = 256 * KIB


class Snapshot(Struct, frozen=True, forbid_unknown_fields=True):
    """When to take snapshots, how much log to keep after them, how fast to send them."""

    min_log_bytes: Annotated[int, Meta(ge=4 * KIB, le=16 * 1024 * MIB)] = 64 * MIB
    size_percent: Annotated[int, Meta(ge=1, le=10_000)] = 100
    slice_ms: Annotated[int, Meta(ge=1, le=1_000)] = 1
    trailing_entries: Annotated[int, Meta(ge=0, le=10_000_000)] = 10_000
    trailing_bytes: Annotated[int, Meta(ge=0, le=1024 * MIB)] = 16 * MIB
    held_bytes: Annotated[int, Meta(ge=0, le=1024 * MIB)] = 64 * MIB
    chunk_bytes: Annotated[int, Meta(ge=KIB, le=512 * KIB)] = 256 * KIB
    window_chunks: Annotated[int, Meta(ge=1, le=1_000)] = 4
    max_bytes_per_s: Annotated[int, Meta(ge=64 * KIB, le=100 * 1024 * MIB)] = 64 * MIB


class Sessions(Struct, frozen=True, forbid_unknown_fields=True):
    """Limits of client sessions. The leader records them in the log when it opens a session."""

    ttl_ms: Millis = 1_800_000
    max_sessions: Annotated[int, Meta(ge=1, le=1_000_000)] = 10_000
    max_bytes: Annotated[int, Meta(ge=MIB, le=1024 * MIB)] = 64 * MIB


class Store(Struct, frozen=True, forbid_unknown_fields=True):
    """History retention and limits of the key-value store. The leader records them in the log."""

    history_revisions: Annotated[int, Meta(ge=1, le=10_000_000)] = 1_000_000
    history_ms: Annotated[int, Meta(ge=1000, le=366 * 86_400_000)] = 3_600_000
    history_bytes: Annotated[int, Meta(ge=MIB, le=16 * 1024 * MIB)] = 64 * MIB
    max_bytes: Annotated[int, Meta(ge=MIB, le=1024 * 1024 * MIB)] = 2048 * MIB
    max_txn_operations: Annotated[int, Meta(ge=128, le=1024)] = 128


class Reads(Struct, frozen=True, forbid_unknown_fields=True):
    """Lease-based reads."""

    lease: bool = False
    clock_drift_percent: Annotated[int, Meta(ge=1, le=90)] = 10


class Limits(Struct, frozen=True, forbid_unknown_fields=True):
    """Limits on what one node holds and does at a time."""

    max_waiting_requests: Count = 10_000
    max_parked_requests: Count = 1_000
    max_session_requests: Count = 4_000
    max_uncommitted_bytes: Bytes = 64 * MIB
    max_request_bytes: RequestBytes = MIB - 4 * KIB
    max_key_bytes: Annotated[int, Meta(ge=1, le=64 * KIB)] = 8 * KIB
    apply_slice_ms: Annotated[int, Meta(ge=1, le=1_000)] = 5
    apply_batch_entries: Annotated[int, Meta(ge=1, le=100_000)] = 1_000
    apply_batch_bytes: Bytes = MIB


class Machine(Struct, frozen=True, forbid_unknown_fields=True):
    """The state machine, which a cluster cannot change, and the classes beside the store."""

    name: Annotated[str, Meta(min_length=1, max_length=200)] = BUILT_IN_MACHINE
    directory: Annotated[str, Meta(max_length=1000)] = ""
    objects: Annotated[str, Meta(max_length=4000)] = ""


class Logging(Struct, frozen=True, forbid_unknown_fields=True):
    """The two diagnostic streams of each process."""

    trace: Literal["off", "auto", "full"] = "auto"
    trace_events_per_s: Count = 300
    rotate_bytes: Annotated[int, Meta(ge=64 * KIB, le=1024 * MIB)] = 16 * MIB
    rotate_files: Annotated[int, Meta(ge=1, le=100)] = 5


class Supervisor(Struct, frozen=True, forbid_unknown_fields=True):
    """When to restart crashed nodes, and how long starting and stopping may take."""

    restart: bool = True
    backoff_min_ms: Millis = 100
    backoff_max_ms: Millis = 10_000
    crash_limit: Annotated[int, Meta(ge=1, le=1_000)] = 5
    crash_window_s: Seconds = 60
    healthy_after_s: Seconds = 30
    start_timeout_s: Seconds = 10
    stop_timeout_s: Seconds = 3


class Metrics(Struct, frozen=True, forbid_unknown_fields=True):
    """What the metrics may name. Reading them needs no login."""

    queues: Annotated[str, Meta(max_length=4000)] = ""


class Testing(Struct, frozen=True, forbid_unknown_fields=True):
    """Whether fault injection is allowed."""

    faults: Literal["allowed", "refused"] = "allowed"


class Etcd(Struct, frozen=True, forbid_unknown_fields=True):
    """The etcd gateways: where they listen, TLS, and the limits of each."""

    listen: Text = ""
    cert: Text = ""
    key: Text = ""
    ca: Text = ""
    insecure: bool = False
    message_bytes: BufferBytes = 2 * MIB
    json_bytes: BufferBytes = 3 * MIB
    header_bytes: BufferBytes = 64 * KIB
    handshake_ms: Millis = 10_000
    connections: Count = 1_000
    streams: Count = 5_000
    watches: Count = 5_000
    memory_bytes: BufferBytes = 256 * MIB
    resets_per_s: Count = 1_000
    failed_logins_per_s: Count = 10


class Config(Struct, frozen=True, forbid_unknown_fields=True):
    """All settings. Validated on construction, so every `Config` satisfies all rules."""

    timing: Timing = field(default_factory=Timing)
    replication: Replication = field(default_factory=Replication)
    storage: Storage = field(default_factory=Storage)
    snapshot: Snapshot = field(default_factory=Snapshot)
    sessions: Sessions = field(default_factory=Sessions)
    store: Store = field(default_factory=Store)
    reads: Reads = field(default_factory=Reads)
    limits: Limits = field(default_factory=Limits)
    machine: Machine = field(default_factory=Machine)
    logging: Logging = field(default_factory=Logging)
    supervisor: Supervisor = field(default_factory=Supervisor)
    metrics: Metrics = field(default_factory=Metrics)
    testing: Testing = field(default_factory=Testing)
    etcd: Etcd = field(default_factory=Etcd)

    def __post_init__(self) -> None:
        """Refuse values that contradict each other.

        Raises:
            ConfigError: the values of two keys break a rule.
        """
        values = dict(_flatten(self))
        for rule in RULES:
            if not rule.holds(values):
                _refuse_rule(rule, values, origins={})


class Rule(Struct, frozen=True):
    """A constraint between settings: its description, the keys involved, and the predicate."""

    sentence: str
    keys: tuple[str, ...]
    holds: Callable[[Mapping[str, Any]], bool]


def _at_most(lower: str, upper: str) -> Rule:
    return Rule(f"{lower} ≤ {upper}", (lower, upper), lambda v: v[lower] <= v[upper])


RULES = (
    _at_most("timing.election_min_ms", "timing.election_max_ms"),
    Rule(
        "timing.heartbeat_ms ≤ timing.election_min_ms / 2 (or one lost heartbeat is an election)",
        ("timing.heartbeat_ms", "timing.election_min_ms"),
        lambda v: 2 * v["timing.heartbeat_ms"] <= v["timing.election_min_ms"],
    ),
    Rule(
        "reads.lease needs timing.check_quorum (voters must not vote while a lease may be valid)",
        ("reads.lease", "timing.check_quorum"),
        lambda v: v["timing.check_quorum"] or not v["reads.lease"],
    ),
    _at_most("replication.max_batch_bytes", "replication.max_inflight_bytes"),
    _at_most("storage.prealloc_bytes", "storage.segment_bytes"),
    _at_most("snapshot.trailing_bytes", "snapshot.held_bytes"),
    _at_most("limits.max_parked_requests", "limits.max_waiting_requests"),
    Rule(
        "machine.objects (--object) needs the key-value store, which --state-machine replaces",
        ("machine.objects", "machine.name"),
        lambda v: v["machine.name"] == BUILT_IN_MACHINE or not v["machine.objects"],
    ),
    _at_most("supervisor.backoff_min_ms", "supervisor.backoff_max_ms"),
)
"""The rules that the limits of a single key cannot express."""


def _sections() -> dict[str, type[Struct]]:
    return {entry.name: entry.type for entry in msgspec.structs.fields(Config)}


KEYS: dict[str, Any] = {
    f"{section}.{entry.name}": entry.type
    for section, struct in _sections().items()
    for entry in msgspec.structs.fields(struct)
}
"""Every dotted key with its type and limits."""


def load_config(
    path: Path | Mapping[str, object] | None,
    environ: Mapping[str, str],
    overrides: Mapping[str, object],
    *,
    recorded: Config | None = None,
) -> tuple[Config, Origins]:
    """Return the configuration in force, and where each value came from.

    Args:
        path: the TOML file to read, or the sections of one; None reads ./zraft.toml if it exists.
            A name of `READY_MADE` stands for those settings, unless a file has that name.
        environ: the environment; only `ZRAFT_<SECTION>_…` of known sections matter.
        overrides: dotted key → value, from flags; text is read as in a file or a variable.
        recorded: the settings of the cluster, if it exists. A ./zraft.toml that sets no key does
            not replace them.

    Raises:
        ConfigError: a file cannot be read or parsed, a key is unknown, or a value breaks a rule.
    """
    values = dict(_flatten(Config()))
    origins: Origins = dict.fromkeys(values, "default")
    source, sections = _file_or_sections(path)
    in_file = dict(_dotted(sections, source))
    is_replaced = path is not None or bool(in_file)
    for key, value in _flatten(recorded or Config()):
        if value != values[key] and (key in _OUTLIVE_A_FILE or not is_replaced):
            values[key], origins[key] = value, RECORDED
    for key, value in in_file.items():
        values[key] = _checked(key, value, origin=source)
        origins[key] = source
    for variable, key, text in _from_environment(environ):
        values[key] = _checked(key, text, origin=variable)
        origins[key] = variable
    for key, value in overrides.items():
        values[key] = _checked(key, value, origin="flag")
        origins[key] = "flag"
    for rule in RULES:
        if not rule.holds(values):
            _refuse_rule(rule, values, origins)
    return _nested(values), origins


def given_keys(origins: Origins) -> set[str]:
    """Return the keys that a flag, a variable or a file sets."""
    return {key for key, origin in origins.items() if origin not in {"default", RECORDED}}


def to_jsonable(config: Config) -> Settings:
    """Return the configuration as plain dicts, section by section, every key."""
    plain: Settings = msgspec.to_builtins(config)
    return plain


def to_recorded(config: Config) -> Settings:
    """Return `to_jsonable` without the keys that are newer than 0.4.3 and have their defaults.

    Stored cluster files are in this form, and `cluster up` compares them with it.
    """
    defaults = to_jsonable(Config())
    recorded, newer = split_by_format(to_jsonable(config))
    for section, values in newer.items():
        for name, value in values.items():
            if value != defaults[section][name]:
                recorded.setdefault(section, {})[name] = value
    return recorded


def to_toml(config: Config) -> str:
    """Return the configuration as TOML with every key, which `load_config` reads back."""
    import tomli_w  # a client reads settings, but writes none

    return tomli_w.dumps(to_jsonable(config))


def _flatten(config: Config) -> Iterator[tuple[str, Any]]:
    for section in _sections():
        struct = getattr(config, section)
        for name in struct.__struct_fields__:
            yield f"{section}.{name}", getattr(struct, name)


def _nested(values: Mapping[str, Any]) -> Config:
    tree: dict[str, dict[str, Any]] = {}
    for key, value in values.items():
        section, _, name = key.partition(".")
        tree.setdefault(section, {})[name] = value
    return msgspec.convert(tree, Config)


def ready_made_file(name: str) -> Path:
    """Return a file of configs/, which is inside the package, or beside it in a checkout."""
    package = Path(__file__).parent
    for directory in (package / "configs", package.parent / "configs"):
        if (path := directory / f"{name}.toml").is_file():
            return path
    raise ConfigError(
        f"the settings file {name}.toml is missing",
        why=f"there is no {package / 'configs'}",
        try_="reinstall zraft",
    )


def _file_or_sections(
    path: Path | Mapping[str, object] | None,
) -> tuple[str, Mapping[str, object]]:
    """Return the name of a source for messages, and its sections."""
    if isinstance(path, Mapping):
        return "settings", path
    file = path if path is not None else Path(DEFAULT_FILE)
    if str(file) in READY_MADE and (not os.path.lexists(file) or file.is_dir()):
        file = ready_made_file(str(file))
    has_file = path is not None or os.path.isfile(file)  # noqa: PTH113  # Path's raises on EACCES
    if has_file and (path is None or str(file) in READY_MADE):
        check_owner(file)
    return name_of(file), _read_file(file) if has_file else {}


def check_owner(file: Path) -> None:
    """Refuse another user's settings file that zraft has found by itself: ConfigError."""
    if (uid := other_owner(file)) is not None:
        raise ConfigError(
            f"./{file} belongs to another user, so it was not read",
            why=f"its owner has uid {uid}, and settings can name code that runs with your rights",
            try_=(
                f"if you trust it, name it, as in: --config {quoted(file.absolute())}",
                f"if this command lacks that flag: chown root {quoted(file.absolute())}",
                "or run the command in another directory",
            ),
        )


def _read_file(path: Path) -> Mapping[str, object]:
    text = read_text(
        path, what="the configuration file", limit_bytes=MAX_FILE_BYTES, error=ConfigError
    )
    try:
        return parse_toml(text)
    except ValueError as error:
        raise ConfigError(
            f"{name_of(path)}: the configuration file is not TOML",
            why=str(error),
            try_=(
                'put a value with a unit in plain quotes: max_bytes = "64 MiB"',
                EXPLAIN,
            ),
        ) from error


def _dotted(tree: Mapping[str, object], source: str) -> Iterator[tuple[str, object]]:
    """Yield every dotted key with its value; refuse anything else."""
    sections = _sections()
    for section, given in tree.items():
        content = msgspec.structs.asdict(given) if isinstance(given, Struct) else given
        if section not in sections or not isinstance(content, Mapping):
            raise ConfigError(
                f"{source}: {section!r} is not a section",
                why=f"the sections are {', '.join(sections)}",
                try_=("write each key below its section, such as [timing]", EXPLAIN),
            )
        for name, value in content.items():
            yield f"{section}.{name}", joined_if_list(f"{section}.{name}", value)


def _from_environment(environ: Mapping[str, str]) -> Iterator[tuple[str, str, str]]:
    """Yield (variable, dotted key, text) of each variable that belongs to a section."""
    for section in _sections():
        prefix = f"ZRAFT_{section.upper()}_"
        for variable in sorted(environ):
            if variable.startswith(prefix):
                name = variable.removeprefix(prefix).lower()
                yield variable, f"{section}.{name}", environ[variable]


def _checked(key: str, value: object, *, origin: str) -> Any:
    """Return the value with its key's type, within its limits."""
    if key not in KEYS:
        raise ConfigError(
            f"{origin}: unknown configuration key {key!r} (value {value!r})",
            why="there is no such key, and ignoring it would hide a mistake",
            try_=_similar(key),
        )
    try:
        parsed = _from_text(key, value) if isinstance(value, str) else value
        return msgspec.convert(parsed, KEYS[key])
    except (ValueError, msgspec.ValidationError) as error:
        rule = _rule_of(key)
        raise ConfigError(
            f"{origin}: {key} = {value!r} is not possible",
            why=rule if isinstance(error, msgspec.ValidationError) else f"{rule}; {error}",
            try_=EXPLAIN,
        ) from error


def _from_text(key: str, text: str) -> object:
    """Parse a string as the type and unit of a key; ValueError if that fails."""
    kind = KEYS[key]
    word = text.strip().lower()
    if kind is bool:
        return _SWITCH_WORDS.get(word, text)
    if get_origin(kind) is Literal:
        return word
    if get_args(kind)[0] is str:
        if text.encode(errors="ignore").decode() != text:  # no settings file could hold it
            raise ValueError("this one is not UTF-8")
        return text
    if key.endswith("_percent"):
        return units.parse_percentage(text)
    if key.endswith("_per_s"):
        parse = units.parse_size if "_bytes" in key else units.parse_count
        return parse(word.removesuffix("/s"))
    if key.endswith("_bytes"):
        return units.parse_size(text)
    if not key.endswith(("_ms", "_s")) or not word[-1:].isalpha():
        return units.parse_count(text)
    value, rest_ms = divmod(units.parse_duration_ms(text), 1 if key.endswith("_ms") else 1000)
    if rest_ms:
        raise ValueError("write whole seconds")
    return value


def _rule_of(key: str) -> str:
    """Describe the values that a key accepts."""
    kind = KEYS[key]
    if kind is bool:
        return "possible values: true, false"
    if get_origin(kind) is Literal:
        return f"possible values: {', '.join(get_args(kind))}"
    base, limits = get_args(kind)
    if base is str:
        return f"it is text of {limits.min_length or 0} to {limits.max_length} characters"
    if "_bytes" in key:
        return f"it is a size from {units.format_size(limits.ge)} to {units.format_size(limits.le)}"
    return f"it is a whole number from {limits.ge} to {limits.le}"


def _similar(key: str) -> Advice | str:
    import difflib  # takes 5 ms, and only a misspelt key needs it

    close = difflib.get_close_matches(key, KEYS, n=1)
    return f"did you mean {close[0]}?" if close else EXPLAIN


def _refuse_rule(rule: Rule, values: Mapping[str, Any], origins: Origins) -> NoReturn:
    settings = [
        f"{key} = {values[key]}" + (f" ({origins[key]})" if key in origins else "")
        for key in rule.keys
    ]
    raise ConfigError(
        f"impossible configuration: {', '.join(settings)}",
        why=f"the rule is: {rule.sentence}",
        try_=("change one of them", EXPLAIN),
    )
