"""Run a `Replicated` class as a state machine.

The state is not an instance of the class, but encoded rows. Each call gets a new, empty instance,
whose fields are decoded when the method first uses them. When the method has returned, whatever it
touched is encoded again, and only if all of that succeeds are the differences written. So a command
is atomic, a change deep inside a value is noticed, and a node that restored a snapshot hands its
methods exactly the same values as one that did not.

    snapshot   [format, version, {command: version}, digest, schema], then chunks of
               [field, {key: value}]. Format 1, of the levels before 5, has no schema

A field that no command has changed is in neither digest nor snapshot. A newer class can therefore
add fields, and still agree with the older one.

How a call runs depends on the level, and is chosen when that changes (`rules`, `older_rules`). From
level 5 on, the log records the signatures and initial values of the class (`schema`, `initial`).

The frames from `apply` down to the method count towards a command's recursion limit. Up to
level 8, their number is part of the replicated results: never add or remove one there.

The log's table of commands decides what runs, not the installed class. A command that only the
class has is unsupported. From level 8 on, the log can record the same version again, with that
command, or with other signatures during a hold (`zraft.machine.holds`). From level 9 on, another
signature needs no hold: like another body, it shows in the digest if it changes a result.
"""

from collections.abc import Iterable, Iterator
from functools import partial
from itertools import chain
from typing import Any

import msgspec

from zraft.advice import Text, suggest
from zraft.core.records import new_record
from zraft.errors import ConfigError, DecodeError, LevelError, VersionError
from zraft.machine.apply import UNDONE, WRONG_RESULT, OnError
from zraft.machine.base import CommandError, Ctx, Steps, run_steps
from zraft.machine.failures import SuspectRefusal, has_local_cause
from zraft.machine.hashing import weight_of
from zraft.machine.interruptions import QueryTimeout
from zraft.machine.levels import (
    FIRST,
    NEWEST,
    WITH_EQUAL_VALUES,
    WITH_FREE_COMMANDS,
    WITH_STRICT_OBJECTS,
    ClassVersion,
)
from zraft.machine.objects import calls
from zraft.machine.objects.addressed import NOT_A_CALL, SHELL_HEAD
from zraft.machine.objects.classes import (
    AnyMethod,
    CallState,
    in_force,
    in_force_before_level_5,
    methods_of,
    newest_version,
)
from zraft.machine.objects.equal import REFUSALS
from zraft.machine.objects.exact_views import CallAborted
from zraft.machine.objects.fields import changed_layout, new_rows, write
from zraft.machine.objects.initial import own_rows, record_initial
from zraft.machine.objects.instances import touched
from zraft.machine.objects.long_loops import long_loops
from zraft.machine.objects.older_rules import RuleBook
from zraft.machine.objects.plain_calls import RETURNED_HEAD, head_of
from zraft.machine.objects.rows import Rows
from zraft.machine.objects.rules import Plan, made_dicts
from zraft.machine.objects.sameness import is_same
from zraft.machine.objects.schema import (
    Initial,
    Node,
    Schema,
    commands_in,
    decode_schema,
    describe_class,
    find_change,
    without_commands,
)
from zraft.machine.objects.shell_answers import answer_shell
from zraft.machine.objects.values import MISFITS, ValueCodec
from zraft.machine.objects.views import Changes
from zraft.protocol.entries import pack, read
from zraft.protocol.wire import MAX_RESULT_BYTES

FORMAT = 2
CHUNK_ROWS = 500
CHUNK_BYTES = 256 << 10

_MASK = (1 << 64) - 1

# A node cannot tell whether its own class was edited, or the one that the others run.
_INSTALL = "if the other members run a newer class: install it on this host, and start the node"
_UNDO = "if the class was edited on this host: undo that change; no data was lost"


class _Header(msgspec.Struct, array_like=True):
    format: int
    version: int
    commands: dict[str, int]
    digest: int
    schema: bytes = b""


_decode_header = msgspec.msgpack.Decoder(_Header).decode
_decode_chunk = msgspec.msgpack.Decoder(tuple[str, dict[bytes, bytes]]).decode


class ObjectMachine:
    """Runs a class. Implements `StateMachine`, `RestoresInSteps`, `Levelled` and `Versioned`."""

    times_own_queries = False  # otherwise `long_loops` does

    def __init__(self, kind: type) -> None:
        """Start with the fields of a new object; ConfigError if the class cannot be replicated."""
        self.kind = kind
        self.version = 0
        self.newest_version = newest_version(kind)
        self.schema = b""
        self.is_held = False
        """Whether a hold is in force, which the replica sets."""
        self.added_commands: set[str] = set()
        """The commands that the class has at the version in force, and the log does not."""
        self.has_other_commands = False
        """Whether the class has added, removed or changed a command since it was recorded."""
        self.is_reshaped = False
        """Whether the class differs in any command or type from the recorded one."""
        self._commands: dict[str, int] = {}  # the log's table
        self._on_error: OnError | None = None
        if not [method.signature for method in methods_of(kind)]:  # which checks them all
            raise ConfigError(
                f"{kind.__name__} has no method that a client could call",
                try_="mark methods with @zraft.command or @zraft.query",
            )
        self._book = book = RuleBook(kind, self._load)
        self.plain_dicts = book.plain_dicts
        """The fields whose initial value becomes a plain dict, and the type that it has."""
        self._plans: dict[str, Plan] = {}  # of the methods in force that have been called
        self._plain_plans: dict[bytes, Plan] = {}  # the same, by their heads
        self._recorded: dict[str, Initial] = {}  # in the schema
        self._initial: dict[str, Rows] = {}  # of the unchanged fields that a call has used
        self._changed: dict[str, Rows] = {}
        self._fields_sum = 0  # their part of the digest
        self.level = FIRST.number

    def check_initial_values(self) -> None:
        """Raise ConfigError for one that no command may store, such as a `Counter`.

        This is only for code that is about to enter a log. A class that is in one must still load.
        """
        values = vars(self.kind())
        for name, field in self._book.rules_at(NEWEST.number).fields.items():
            if self._book.equal_fields[name].misfit:
                continue  # each call that reads it is refused
            try:
                field.changes(Rows(), values[name])
            except REFUSALS as misfit:
                raise ConfigError(
                    f"the field {self.kind.__name__}.{name} cannot be replicated",
                    why=str(misfit),
                    try_="use a plain dict with get or setdefault, a list or a set; "
                    "for a time zone, use zoneinfo",
                ) from misfit

    @property
    def level(self) -> int:
        """The level in force, which the replica sets."""
        return self._level

    @level.setter
    def level(self, number: int) -> None:
        self._set_level(number)

    def _set_level(self, number: int) -> None:
        self._level = number
        self._rules = self._book.rules_at(number)
        self._forget_prepared()

    def _forget_prepared(self) -> None:
        """Drop what depends on the level and on the version in force."""
        self._initial.clear()
        self._plans.clear()
        self._plain_plans.clear()

    def level_of(self, command: bytes) -> int:
        """Return 1: every level can run every call."""
        return FIRST.number

    # Calls

    def apply(self, ctx: Ctx, command: bytes) -> bytes:
        """Run a command; see `StateMachine.apply`."""
        return self._call(ctx, command, writes=True)

    def query(self, ctx: Ctx, request: bytes) -> bytes:
        """Run a query; see `StateMachine.query`."""
        if request.startswith(SHELL_HEAD):
            return answer_shell(self.kind, self.version or self.newest_version, request)
        return self._call(ctx, request, writes=False)

    def _call(self, ctx: Ctx, body: bytes, *, writes: bool) -> bytes:
        version = self.version or self.newest_version
        plan = self._plain_plans.get(head_of(body))
        arguments = None if plan is None else plan.plain.decode(body)
        if plan is not None and arguments is not None and plan.method.writes == writes:
            result_codec = plan.result
            takes_warnings = writes  # the head of a plain command says so
        else:
            try:
                call = calls.decode_call(body)
                plan = self._plans.get(call.name) or self._prepare(call.name, version)
                if plan is None or not plan.runs(call, version, writes=writes):
                    return pack((calls.UNSUPPORTED, version))
                given, result_codec = self._rules.unpack(plan, body, call)
                arguments = {key: plan.parameters[key].load(given[key]) for key in given}
            except (*MISFITS, RecursionError):
                raise CommandError(NOT_A_CALL) from None
            takes_warnings = calls.takes_warnings(body)
        method = plan.method
        state = new_record(CallState, (ctx, version, self._rules.is_exact))
        warns = self._rules.warns_of_dicts and takes_warnings
        long_loops.is_in_method = True
        try:
            if writes or self.times_own_queries:
                return self._run(state, method, arguments, result_codec, warns=warns)
            query = partial(self._run, state, method, arguments, result_codec, warns=warns)
            return long_loops.run_query(f"{self.kind.__name__}.{method.name}", query)
        except CallAborted as refusal:
            defect = CommandError(f"{UNDONE}{method.name} {refusal}")
            defect.__cause__ = refusal.__cause__
            self._report(ctx, defect.with_traceback(refusal.__traceback__))
            raise defect from defect.__cause__
        finally:
            long_loops.is_in_method = False

    def _prepare(self, name: str, version: int) -> Plan | None:
        """Return a new plan for the calls of a method, or None if that method is not in force."""
        method = self._rules.methods(version).get(name)
        if method is None or name in self.added_commands:
            return None
        plan = self._plans[name] = self._rules.plan(method)
        if plan.plain.head and self._rules.is_exact:  # otherwise even a scalar may be converted
            self._plain_plans[plan.plain.head] = plan
        return plan

    def _run(
        self,
        state: CallState,
        method: AnyMethod,
        arguments: dict[str, Any],
        result: ValueCodec,
        *,
        warns: bool,
    ) -> bytes:
        """Run a method, and write its changes; Refusal if they must not be written."""
        instance: Any = object.__new__(self._rules.instance_class)
        instance._zraft_call = state
        try:
            if method.needs_binding:
                value = method.bind(instance, state.ctx)(**arguments)
            else:
                value = method.function(instance, **arguments)
        except CallAborted, QueryTimeout:
            raise
        except BaseException as error:  # it is the result of the call
            if method.writes and self._rules.stops_node(error):
                raise
            if not isinstance(error, Exception):  # raising it would end the caller's program
                raise CallAborted(f"raised {type(error).__name__}") from error
            return calls.explain_error(self._raised(state.ctx, method, error), error, self._level)
        finally:
            long_loops.is_on_trial = False  # a second run would only find the same result
        plain_dicts = made_dicts(self._book.equal_fields, touched(instance)) if warns else []
        returned = self._returned(result, value, plain_dicts)
        for field, rows, changed in self._changes(method, instance):
            old_rows = self._changed.get(field)
            old_term = 0 if old_rows is None else old_rows.digest + 1
            write(rows, changed)
            self._fields_sum += weight_of(field) * (rows.digest + 1 - old_term)  # as in `_sum_of`
            if rows is not old_rows:
                self._changed[field] = rows
                self._initial.pop(field, None)
        return returned

    def _returned(self, codec: ValueCodec, value: object, plain_dicts: list[str]) -> bytes:
        try:
            data = codec.encode(value)
        except Exception as misfit:
            if not self._rules.is_misfit(misfit):
                raise
            raise CallAborted(WRONG_RESULT) from misfit
        result = RETURNED_HEAD + data
        if plain_dicts:
            result = pack((calls.RETURNED, msgspec.Raw(data), plain_dicts))
        if len(result) > MAX_RESULT_BYTES:
            raise CallAborted(f"returned more than {MAX_RESULT_BYTES} bytes")
        return result

    def _raised(self, ctx: Ctx, method: AnyMethod, error: Exception) -> bytes:
        if calls.is_unintended(error):
            self._report(ctx, error)
        elif method.writes and has_local_cause(error):
            self._report(ctx, SuspectRefusal())
        result = calls.encode_error(error, is_replicated=method.writes, level=self._level)
        if len(result) > self._rules.max_error_bytes:
            raise CallAborted(
                f"raised {type(error).__name__} with more than {MAX_RESULT_BYTES} bytes"
            )
        return result

    def report_to(self, on_error: OnError | None) -> None:
        """Set the callback for unintended exceptions and for calls that were undone."""
        self._on_error = on_error

    def _report(self, ctx: Ctx, error: Exception) -> None:
        if self._on_error is not None:
            self._on_error(ctx, error)

    def _rows(self, name: str) -> Rows:
        if name in self._changed:
            return self._changed[name]
        if name not in self._initial:
            self._initial[name] = new_rows(self._initial_rows(name))
        return self._initial[name]

    def _initial_rows(self, name: str) -> Changes:
        recorded = self._recorded.get(name)
        if recorded is None:
            return self._rules.fields[name].initial
        rows = self._own_rows(name, recorded) if recorded.rows is None else recorded.rows
        assert rows is not None, "`check` has compared the checksums"
        return rows

    def _own_rows(self, name: str, recorded: Initial) -> Changes | None:
        return own_rows(recorded, self._book.exact_fields[name], self._book.equal_fields[name])

    def _load(self, name: str) -> object:
        rows = self._changed.get(name)
        if rows is None and name in self._recorded and self._recorded[name].is_refused:
            misfit = self._book.fields_at(self._level)[name].misfit
            raise CallAborted(f"read {name}, whose initial value has the wrong type") from misfit
        return self._rules.fields[name].load(rows or self._rows(name))

    def _changes(self, method: AnyMethod, instance: object) -> list[tuple[str, Rows, Changes]]:
        """Encode what a method did; Refusal if it must not be written."""
        found = []
        fields = self._rules.fields
        for name, value in touched(instance).items():
            if name not in fields:
                if name in self._rules.shared and is_same(value, getattr(self.kind, name)):
                    continue
                raise CallAborted(f"set {name}, which is not a declared field")
            before = self._changed.get(name) or self._rows(name)
            try:
                rows, changes = fields[name].changes(before, value)
            except Exception as misfit:
                if not self._rules.is_misfit(misfit):
                    raise
                raise CallAborted(f"put a value of the wrong type into {name}") from misfit
            if changes or rows is not before:
                if not method.writes:
                    raise CallAborted(f"is a query, but changed {name}")
                found.append((name, rows, changes))
        return found

    # Versions: see `zraft.machine.levels.Versioned`

    @property
    def logged(self) -> ClassVersion:
        """The version in force, as the log has recorded it."""
        return ClassVersion(self.version, self._commands, self.schema)

    @property
    def method_names(self) -> list[str]:
        """The commands and queries of the installed class, at its newest version."""
        return sorted(in_force(self.kind, self.newest_version))

    def describe(
        self, number: int, *, with_schema: bool = False, level: int = WITH_STRICT_OBJECTS
    ) -> ClassVersion:
        """Return which commands the installed class runs at a version; see `Versioned`."""
        if not with_schema:
            return ClassVersion(number, self._own_commands(number))
        if number != self.version or not self.schema:
            return self.describe_installed(number, level)
        # Other nodes may lack a field or a command that this class has gained without a version.
        fields = {name: self._book.fields_at(level)[name] for name in self._recorded}
        initial = record_initial(fields, self._recorded, has_old_data=False)
        return self.logged._replace(schema=pack(Schema(decode_schema(self.schema).nodes, initial)))

    def describe_installed(self, number: int, level: int) -> ClassVersion:
        """Return a version with all that the installed class has, even if it is in force."""
        has_old_data = self.version > 0 and not self.schema
        initial = record_initial(
            self._book.fields_at(level), self._recorded, has_old_data=has_old_data
        )
        schema = pack(Schema(self._nodes(number), initial))
        return ClassVersion(number, self._own_commands(number), schema)

    def _own_commands(self, number: int) -> dict[str, int]:
        methods = sorted(in_force_before_level_5(self.kind, number).items())
        return {name: method.version for name, method in methods if method.writes}

    def shape(self) -> bytes:
        """Return what members must share: the newest version, its commands and its types.

        Initial values may differ, unless they are too large for the log.
        """
        initial = record_initial(self._book.equal_fields, {}, has_old_data=False)
        unlogged = {name: one.checksum for name, one in initial.items() if one.rows is None}
        return pack((self.newest_version, self._nodes(self.newest_version), unlogged))

    def _nodes(self, number: int) -> list[Node]:
        types = {name: field.info for name, field in self._book.exact_fields.items()}
        return describe_class(types, in_force(self.kind, number))

    def raise_version(self, version: ClassVersion, ctx: Ctx) -> None:
        """Put a version in force, or add its schema, unless the log has done so before.

        Level 6 repeats the schema, with the initial values that level 5 refused and it accepts.
        From level 8 on, a repeated version may have another shape.
        """
        has_final_schema = bool(self.schema) and self._level < WITH_EQUAL_VALUES
        if (version.number, bool(version.schema)) <= (self.version, has_final_schema):
            return
        self._adopt(version, self.check(version, held=self.is_held))
        for name, recorded in self._recorded.items():
            if name not in self._changed and self._own_rows(name, recorded) is None:
                what = f"the initial value of {name} differs from the one in the log, which is used"
                self._report(ctx, ValueError(what))

    def _adopt(self, version: ClassVersion, recorded: dict[str, Initial]) -> None:
        self.version = version.number
        self.schema = version.schema
        self._commands = version.commands
        self._recorded = recorded
        self._forget_prepared()
        self.added_commands = set()
        self.has_other_commands = self.is_reshaped = False
        if version.schema:
            schema = decode_schema(version.schema)
            logged, own = schema.nodes, self._nodes(version.number)
            self.added_commands = commands_in(own) - commands_in(logged)
            changes = self.added_commands or self._changed_commands(version, schema)
            self.has_other_commands = bool(changes)
            self.is_reshaped = bool(find_change(logged, own) or find_change(own, logged))

    def check(self, version: ClassVersion, *, held: bool) -> dict[str, Initial]:
        """Stop a node whose class would answer the log's commands differently from the others.

        The class may have commands that the version lacks. If it is `held`, no command runs before
        the log has recorded them all again, so only the stored data must fit. The same holds from
        level 9 on.

        Returns:
            The initial values that the version records.

        Raises:
            LevelError: the class does not fit.
        """
        number = version.number
        schema = decode_schema(version.schema) if version.schema else None
        may_differ = held or self._level >= WITH_FREE_COMMANDS
        try_: tuple[Text, ...]
        if number > self.newest_version:
            why = f"the class on this host has version {self.newest_version}"
            try_ = ("install the newer class on this host, then start the node again",)
        elif schema is not None and (change := self._changed_data(schema, number)):
            why = f"the class on this host has changed: {change}"
            try_ = _INSTALL, f"{_UNDO}. Add a new field or a new migration instead"
        elif not may_differ and (why := self._changed_commands(version, schema)):
            try_ = _INSTALL, f"{_UNDO}. Then make the change with: " + suggest("cluster deploy")
        elif schema is None and (added := self._own_commands(number).keys() - version.commands):
            # Below level 5, the log cannot record a command later.
            why = f"the class on this host adds {min(added)} to that version"
            try_ = (f"mark it as new: @command(version={max(self.newest_version, number + 1)})",)
        else:
            return {} if schema is None else schema.initial
        what = f"the log needs version {number} of {self.kind.__name__}"
        raise LevelError(what, why=why, try_=try_)

    def _changed_data(self, schema: Schema, number: int) -> str | None:
        """Name a change of the fields or the migrations."""
        logged = without_commands(schema.nodes, commands_in(schema.nodes))
        own = self._nodes(number)
        own = without_commands(own, commands_in(own))
        return find_change(logged, own) or self._lost_value(schema)

    def _changed_commands(self, version: ClassVersion, schema: Schema | None) -> str:
        """Say how this class would not run the commands of a version; "" if it would."""
        logged = version.commands.items()
        own = self._own_commands(version.number).items()
        if missing := sorted(logged - own):
            command, since = missing[0]
            return f"the class on this host does not run version {since} of {command} there"
        if schema is None:
            return ""
        nodes = self._nodes(version.number)
        nodes = without_commands(nodes, commands_in(nodes) - commands_in(schema.nodes))
        change = find_change(schema.nodes, nodes)
        return f"the class on this host has changed: {change}" if change else ""

    def _lost_value(self, schema: Schema) -> str | None:
        """Name an initial value that was too large for the log, and that this class lacks."""
        for name, recorded in schema.initial.items():
            if recorded.rows is None and self._own_rows(name, recorded) is None:
                return f"field {name} has another initial value"
        return None

    @property
    def layouts(self) -> dict[str, bool]:
        """Whether each field has a single row."""
        return {name: field.is_whole for name, field in self._book.exact_fields.items()}

    def _check_layouts(self, changed: dict[str, Rows], recorded: dict[str, Initial]) -> None:
        """Raise LevelError if this class would misread the rows of a field."""
        for name, field in self._book.exact_fields.items():
            rows, initial = changed.get(name), recorded.get(name)
            if rows is None and initial is not None and initial.rows is not None:
                rows = new_rows(initial.rows)
            if rows is not None and not field.can_read(rows):
                raise LevelError(
                    f"{self.kind.__name__} does not fit the cluster's data",
                    why=changed_layout(name, was_whole=not field.is_whole),
                    try_=(_INSTALL, f"{_UNDO}. Add a new field instead"),
                )

    # The state

    def digest(self) -> int:
        """Return the hash of the current state."""
        return (self.version + self._fields_sum) & _MASK

    def snapshot(self) -> Iterable[bytes]:
        """Return the current state in chunks; commands may be applied between two of them."""
        head = self.version, self._commands, self.digest()
        header = pack((FORMAT, *head, self.schema) if self.schema else (1, *head))
        fields = [_chunks(name, rows.freeze()) for name, rows in sorted(self._changed.items())]
        return chain([header], *fields)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state by a snapshot's. After an error the old state is unchanged."""
        run_steps(self.restore_in_steps(chunks))

    def restore_in_steps(self, chunks: Iterable[bytes]) -> Steps[list[object]]:
        """See `RestoresInSteps`."""
        rest = iter(chunks)
        header = read(_decode_header, next(rest, b""), "a snapshot")
        if header.format > FORMAT:
            raise VersionError(
                f"a snapshot of an object has format {header.format}",
                why=f"this zraft reads formats up to {FORMAT}",
            )
        version = ClassVersion(header.version, header.commands, header.schema)
        recorded = self.check(version, held=self.is_held)
        changed: dict[str, Rows] = {}
        for chunk in rest:
            name, rows = read(_decode_chunk, chunk, "a snapshot")
            write(changed.setdefault(name, Rows()), [*rows.items()])
            if name in recorded:
                self._book.exact_fields[name].prepare(changed[name])
            yield
        fields_sum = _sum_of(changed)
        if (header.version + fields_sum) & _MASK != header.digest:
            raise DecodeError("a snapshot's rows do not have the hash of its header")
        self._check_layouts(changed, recorded)
        old = self.pieces()
        self._changed = changed
        self._fields_sum = fields_sum
        self._adopt(version, recorded)
        return old

    def pieces(self) -> list[object]:
        """Return the containers of the state, so that a node can free them one by one."""
        return [piece for rows in self._changed.values() for piece in rows.pieces()]


def _sum_of(fields: dict[str, Rows]) -> int:
    return sum(weight_of(name) * (rows.digest + 1) for name, rows in fields.items())


def _chunks(name: str, rows: Iterable[tuple[bytes, bytes]]) -> Iterator[bytes]:
    """Yield a field in at least one chunk. The cuts depend on the rows, not on their pages."""
    chunk: dict[bytes, bytes] = {}
    size_bytes = 0
    for key, value in rows:
        if len(chunk) >= CHUNK_ROWS or size_bytes >= CHUNK_BYTES:
            yield pack((name, chunk))
            chunk, size_bytes = {}, 0
        chunk[key] = value
        size_bytes += len(key) + len(value)
    yield pack((name, chunk))
