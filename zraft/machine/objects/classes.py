"""The public API of replicated objects: `Replicated`, `@command` and `@query`."""

from __future__ import annotations

import inspect
from annotationlib import Format
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import AbstractContextManager, nullcontext, suppress
from copy import deepcopy
from functools import cache, cached_property, partial
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    NamedTuple,
    Self,
    cast,
    get_origin,
    get_type_hints,
    overload,
)

from zraft import clock
from zraft.errors import ConfigError
from zraft.machine.base import Ctx, stamp_of
from zraft.machine.objects.equal import EqualCodec
from zraft.machine.objects.exact import ExactCodec
from zraft.machine.objects.exact_views import CallAborted
from zraft.machine.objects.fields import VIEWS, declared_in_class
from zraft.machine.objects.hints import evaluate_class, evaluate_function
from zraft.machine.objects.values import Codec, advice_for

type Proxy[Object: Replicated] = Object
"""To a type checker, a blocking proxy is an instance of the class."""
type AsyncProxy[Object: Replicated] = type[Object]
"""`AsyncProxy[Shop]` is the type of a proxy for asyncio, whose methods you await.

To a type checker, it is the class itself: see `Method.__get__`.
"""


class Replicated:
    """The base of a class whose fields are kept by all nodes of a cluster.

        class Inventory(zraft.Replicated):
            stock: dict[str, int]

            @zraft.command
            def add(self, sku: str, count: int) -> int:
                self.stock[sku] = self.stock.get(sku, 0) + count
                return self.stock[sku]

            @zraft.query
            def count(self, sku: str) -> int:
                return self.stock.get(sku, 0)

    Declare each field with its type. Collections begin empty. Only a `@zraft.command` may change
    fields, and a command takes effect completely or, if it raises, not at all. A `@zraft.query`
    only reads. Every node holds all fields in memory; for large data, use `zraft.Database`.

    Run the class with `zraft.start(objects=[Inventory])` or `zraft cluster up --object
    MODULE:Inventory`, and call it through `client.proxy(Inventory)`. `Inventory()` is an ordinary
    local object, for unit tests.
    """

    __slots__ = ("__dict__", "_zraft_call")

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        evaluate_class(cls)

    def __new__(cls, *_args: object, **_kwargs: object) -> Self:
        """Give the object its own copy of each default. Collections are empty by default."""
        self: Any = super().__new__(cls)
        self._zraft_call = _BetweenCalls(Ctx(0, 0, 0), newest_version(cls), is_exact=True)
        for name, hint in declared_in_class(cls).items():
            if hasattr(cls, name):
                setattr(self, name, deepcopy(getattr(cls, name)))
            elif (kind := get_origin(hint) or hint) in VIEWS:
                setattr(self, name, kind())
        return cast(Self, self)

    def _zraft_local_call(self, *, writes: bool) -> AbstractContextManager[None]:
        """Return what surrounds a call to a local object."""
        return nullcontext()


class CallState(NamedTuple):
    """The context of a running call, which one method passes on to another."""

    ctx: Ctx
    version: int
    is_exact: bool
    """Whether the rules of level 5 hold."""


class _BetweenCalls(CallState):
    """The context of a local object while none of its methods runs."""


def _call_locally(method: Method[..., Any], instance: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Give a call to a local object one reading of the clock, as an entry would."""
    between_calls = instance._zraft_call
    ctx = between_calls.ctx
    if type(between_calls) is not _BetweenCalls:  # a running method uses one that was bound earlier
        return method.bind(instance, ctx)(*args, **kwargs)
    instance._zraft_call = CallState(*between_calls)
    ctx.stamp_ms = stamp_of(clock.wall_time_ns())
    try:
        with instance._zraft_local_call(writes=method.writes):
            return method.bind(instance, ctx)(*args, **kwargs)
    finally:
        ctx.stamp_ms = 0
        instance._zraft_call = between_calls


class Signature(NamedTuple):
    """The types of a method. `python` is what callers see: it has neither `self` nor `ctx`."""

    python: inspect.Signature
    takes_ctx: bool
    parameters: dict[str, Codec]
    required: frozenset[str]
    result: Codec
    exact_parameters: dict[str, ExactCodec]
    exact_result: ExactCodec
    equal_parameters: dict[str, EqualCodec]
    equal_result: EqualCodec


class Method[**P, R]:
    """One version of a command or a query."""

    def __init__(self, function: Callable[..., R], marker: Marker) -> None:
        evaluate_function(function)
        self.function = function
        self.name = marker.name or function.__name__
        self.version = marker.version
        self.writes = marker.writes
        self.__doc__ = function.__doc__

    def __set_name__(self, owner: type, attribute: str) -> None:
        self._owner = owner

    # Python's types cannot say "this class, but with every method awaited". A descriptor can have
    # two types, though, and these methods are never called on the class. That is `AsyncProxy`.
    @overload
    def __get__(self, instance: None, owner: type) -> Callable[P, Coroutine[Any, Any, R]]: ...
    @overload
    def __get__(self, instance: Replicated, owner: type) -> Callable[P, R]: ...
    def __get__(self, instance: Any, owner: type) -> Any:
        """When one method calls another, pass `ctx` on, and keep to the version in force."""
        if instance is None:
            return self
        ctx, version, is_exact = call = instance._zraft_call
        if type(call) is _BetweenCalls:
            local = partial(_call_locally, self, instance)
            vars(local)["__wrapped__"] = self.bind(instance, ctx)  # for `inspect.signature`
            return local
        if self.version <= version:
            return self.bind(instance, ctx)
        methods = (in_force if is_exact else in_force_before_level_5)(self._owner, version)
        return methods[self.name].bind(instance, ctx)

    def __call__(self, instance: Any, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run `Base.method(self, ...)`."""
        if not instance._zraft_call.is_exact:
            raise TypeError("below level 5, call a method of a base class through super()")
        return self.__get__(cast(Replicated, instance), type(instance))(*args, **kwargs)

    def bind(self, instance: Replicated, ctx: Ctx) -> Callable[..., Any]:
        """Return the function, to be called with the caller's arguments."""
        if self.signature.takes_ctx:
            return partial(self.function, instance, ctx)
        return partial(self.function, instance)

    @cached_property
    def needs_binding(self) -> bool:
        """Whether `bind` does more than to pass `self`. Doing without it is faster."""
        return self.signature.takes_ctx or isinstance(self, Override)

    def default_of(self, name: str) -> object:
        """Return the default of an argument, or `inspect.Parameter.empty`."""
        return self.signature.python.parameters[name].default

    @cached_property
    def signature(self) -> Signature:
        """The method's types; ConfigError. Resolved lazily, because they may be defined after the
        class.
        """
        try:
            return _signature(self.function)
        except (TypeError, NameError) as error:
            example = "name and type everything: def add(self, sku: str, count: int) -> int"
            raise ConfigError(
                f"{self.function.__qualname__} cannot be called through a cluster",
                why=str(error),
                try_=advice_for(error, example),
            ) from error


def _signature(function: Callable[..., object]) -> Signature:
    if inspect.iscoroutinefunction(function) or inspect.isgeneratorfunction(function):
        raise TypeError("it runs in one step, so it can neither await nor yield")
    hints = get_type_hints(function, include_extras=True)
    given = list(inspect.signature(function).parameters.values())[1:]
    takes_ctx = bool(given) and hints.get(given[0].name) is Ctx
    given = given[takes_ctx:]
    for one in given:
        if one.kind not in {one.POSITIONAL_OR_KEYWORD, one.KEYWORD_ONLY}:
            raise TypeError(f"arguments are sent by name, but {one.name} is {one.kind.description}")
        if one.name not in hints:
            raise TypeError(f"{one.name} has no type")
        if hints[one.name] is Ctx:
            raise TypeError(f"{one.name} must come right after self")
    if "return" not in hints:
        raise TypeError("its result has no type; write `-> None` if it has no result")
    parameters, result = {one.name: Codec(hints[one.name]) for one in given}, Codec(hints["return"])
    exact = {name: ExactCodec(codec) for name, codec in parameters.items()}
    exact_result = ExactCodec(result)
    return Signature(
        inspect.Signature(given),
        takes_ctx,
        parameters,
        frozenset(one.name for one in given if one.default is one.empty),
        result,
        exact,
        exact_result,
        {name: EqualCodec(codec, strict=True) for name, codec in exact.items()},
        EqualCodec(exact_result),
    )


class Override(Method[..., Any]):
    """An attribute without a decorator that hides a command or a query of a base class.

    Callers see the hidden method's signature, and the node runs the attribute, as Python would.
    """

    def __init__(self, hidden: Method[..., Any], member: Any) -> None:
        marker = Marker(writes=hidden.writes, version=hidden.version, name=hidden.name)
        super().__init__(hidden.function, marker)
        self._member = member
        self._own = _parameters_of(member)
        self.fits = callable(member) or hasattr(member, "__get__")
        """Whether it can take the arguments that callers send."""
        if self._own is not None:
            self.fits = _takes(self._own, [*self.signature.parameters])

    def default_of(self, name: str) -> object:
        """Return the default of an argument: the attribute's own, if it names the argument."""
        own = {} if self._own is None else self._own.parameters
        return own[name].default if name in own else super().default_of(name)

    def bind(self, instance: Replicated, ctx: Ctx) -> Callable[..., Any]:
        """Return the attribute; Refusal if it does not fit."""
        if not self.fits:
            raise CallAborted(
                "is overridden without its decorator, by something with other arguments"
            )
        member = self._member
        bound = member.__get__(instance, type(instance)) if hasattr(member, "__get__") else member
        return cast(Callable[..., Any], bound)


def _parameters_of(member: Any) -> inspect.Signature | None:
    """Return what callers pass to a plain, static or class method; None for other attributes."""
    if inspect.isfunction(member) or isinstance(member, staticmethod | classmethod):
        with suppress(TypeError, ValueError):
            bound = member.__get__(object(), object)
            return inspect.signature(bound, annotation_format=Format.STRING)  # evaluates none
    return None


def _takes(signature: inspect.Signature, names: list[str]) -> bool:
    """Return whether a signature takes these arguments by name, and in this order."""
    try:
        signature.bind(**dict.fromkeys(names))
    except TypeError:
        return False
    own = [n for n, one in signature.parameters.items() if one.kind is one.POSITIONAL_OR_KEYWORD]
    return own[: len(names)] == names[: len(own)]


class Marker:
    """The type of `zraft.command` and `zraft.query`, which mark what a proxy can call.

    `@command` marks a method that changes the fields. Every node runs it, so it must be
    deterministic. `@query` marks a method that only reads the fields. Both need types for all
    arguments and for the result, and take the options `version` and `name`.
    """

    def __init__(self, *, writes: bool, version: int = 1, name: str = "") -> None:
        if version < 1:
            raise ValueError(f"versions start at 1, not at {version}")
        self.writes = writes
        self.version = version
        self.name = name

    @overload
    def __call__[R, **P](
        self, function: Callable[Concatenate[Any, Ctx, P], R], /
    ) -> Method[P, R]: ...
    @overload
    def __call__[R, **P](self, function: Callable[Concatenate[Any, P], R], /) -> Method[P, R]: ...
    @overload
    def __call__(self, /, *, version: int = 1, name: str = "") -> Marker: ...
    def __call__(self, function: Any = None, /, *, version: int = 1, name: str = "") -> Any:
        """Mark a method, or return a decorator with these options.

            @zraft.command(version=2)
            def charge(self) -> int:
                self.balance -= 5
                return self.balance

        Args:
            function: the method, if the decorator has no options.
            version: the code comes into force when every member has this version of the class.
                Until then, all nodes run the older version of the method. Versions start at 1.
            name: the name that callers use, so that an older version can stay in the class under
                another name; default: the method's own name.

        Raises:
            ValueError: `version` is below 1.
        """
        if function is None:
            return Marker(writes=self.writes, version=version, name=name)
        return Method(function, self)


if TYPE_CHECKING:
    # To a type checker, `client.watch(kind)` is the class too, since a descriptor has no third
    # type. So what a query returns through the class can be awaited, and also iterated.

    class QueryCall[R](Coroutine[Any, Any, R], Iterator[R], AsyncIterator[R]):
        """A call of a query through a proxy for asyncio, or through a watcher."""

        async def aclose(self) -> None: ...

    class QueryMethod[**P, R](Method[P, R]):
        """How a type checker sees a query."""

        @overload
        def __get__(self, instance: None, owner: type) -> Callable[P, QueryCall[R]]: ...
        @overload
        def __get__(self, instance: Replicated, owner: type) -> Callable[P, R]: ...
        def __get__(self, instance: Any, owner: type) -> Any: ...

    class QueryMarker(Marker):
        """How a type checker sees `@query`."""

        @overload
        def __call__[R, **P](
            self, function: Callable[Concatenate[Any, Ctx, P], R], /
        ) -> QueryMethod[P, R]: ...
        @overload
        def __call__[R, **P](
            self, function: Callable[Concatenate[Any, P], R], /
        ) -> QueryMethod[P, R]: ...
        @overload
        def __call__(self, /, *, version: int = 1, name: str = "") -> QueryMarker: ...
        def __call__(self, function: Any = None, /, *, version: int = 1, name: str = "") -> Any: ...


command = Marker(writes=True)
"""Marks a method of a `Replicated` class that changes its state. Every node runs it, atomically.

    @zraft.command
    def add(self, sku: str, count: int) -> int:
        self.stock[sku] = self.stock.get(sku, 0) + count
        return self.stock[sku]

The arguments and the result need types. If the command raises, it changes nothing, and the caller
gets the exception.

A command must be deterministic: it must do the same on every node, and again when the log is
replayed. So it must not read a clock, a file, the network or a global variable that changes. For
time and random numbers, declare a first argument `ctx: zraft.Ctx`, which the node supplies.

To change what a command does, add a method with `@command(version=2)`. That code comes into force
when every member has it. `name=` gives the name that callers use, so that the older version can
stay in the class under another name.
"""

query = cast("QueryMarker", Marker(writes=False))
"""Marks a method of a `Replicated` class that only reads its state. One node runs it.

    @zraft.query
    def count(self, sku: str) -> int:
        return self.stock.get(sku, 0)

The arguments and the result need types. A query writes nothing to the log, and must not change the
state. It sees every command that was acknowledged before the call, unless the caller passes
`consistency="stale"`. `client.watch` follows its value.

A query may take `ctx: zraft.Ctx` first, and the options `version=` and `name=`, like a `command`.
"""

type AnyMethod = Method[..., Any]


@cache
def methods_of(kind: type) -> list[AnyMethod]:
    """Return all versions of all methods: older ones first, then those of base classes first."""
    members = (member for base in reversed(kind.__mro__) for member in vars(base).values())
    return sorted((m for m in members if isinstance(m, Method)), key=lambda m: m.version)


@cache
def in_force(kind: type, version: int) -> dict[str, AnyMethod]:
    """Return the methods that run at a version of the class, by name.

    As in Python, a class's attribute hides that of its bases, unless it is of a later version.
    """
    found: dict[str, AnyMethod] = {}
    attributes: dict[str, str] = {}  # the attribute name of each marked method
    for base in reversed(kind.__mro__):
        members = vars(base)
        for name, hidden in found.items():
            for attribute in members.keys() & {name, attributes[name]}:
                member = members[attribute]
                is_marked = isinstance(member, Method) and member.name == name
                if not is_marked and (attribute == name or name not in members):
                    found[name] = Override(hidden, member)
        marked = [(a, m) for a, m in members.items() if isinstance(m, Method)]
        for attribute, method in sorted(marked, key=lambda pair: pair[1].version):
            name = method.name
            is_hidden = (
                name in found and name not in members and found[name].version > method.version
            )
            if method.version <= version and not is_hidden:
                found[name], attributes[name] = method, attribute
    return found


@cache
def in_force_before_level_5(kind: type, version: int) -> dict[str, AnyMethod]:
    """Return the marked method with the highest version for each name, whatever hides it."""
    return {method.name: method for method in methods_of(kind) if method.version <= version}


def newest_version(kind: type) -> int:
    """Return the highest version that a method of the class has, or the schema of a `Database`."""
    methods = methods_of(kind)
    newest = methods[-1].version if methods else 1
    is_database = hasattr(kind, "_zraft_durable") and issubclass(kind, Replicated)
    versions = cast(Any, kind).schema if is_database else ()
    # Other keys are refused with the rest of the schema, when the tables are made.
    return max([newest, *(version for version in versions if isinstance(version, int))])


def newest_methods(kind: type) -> dict[str, AnyMethod]:
    """Return the methods that a proxy has, by name."""
    return in_force(kind, newest_version(kind))
