"""The MODULE:FUNCTION of `zraft queue work`."""

from __future__ import annotations

import inspect
import os
import sys
import traceback
from collections.abc import Callable
from functools import partial
from importlib import import_module
from operator import attrgetter
from pathlib import Path
from types import SimpleNamespace
from typing import Annotated, Any, get_args, get_origin, get_type_hints

import zraft
from zraft.cli.output import Output
from zraft.client.values.job_handlers import signature_of
from zraft.errors import ControlError, did_you_mean
from zraft.system.search_path import refuse_if_skipped, search_in

Handler = Callable[[Any], Any]


def import_handler(spec: str, out: Output) -> Handler:
    """Import a function, first from the working directory; ControlError if that fails."""
    path, _, name = spec.partition(":")
    module_name = os.path.normpath(path).removesuffix(".py").replace("/", ".")
    if not name or not all(module_name.split(".")):
        raise ControlError(
            f'"{spec}" is not MODULE:FUNCTION',
            try_="app.tasks:send    # for the function send in ./app/tasks.py",
        )
    search_in(str(Path.cwd()), is_first=True)
    try:
        module = import_module(module_name)
    except (Exception, SystemExit) as error:  # noqa: BLE001  # a module may raise anything
        missing = error.name if isinstance(error, ModuleNotFoundError) else None
        refuse_if_skipped(missing or "")
        if missing and f"{module_name}.".startswith(f"{missing}."):
            raise ControlError(
                f'there is no module "{module_name}"',
                why=f"it is neither in {Path.cwd()} nor installed for {sys.executable}",
                try_="start the worker in your project's directory",
            ) from None
        out.write_err("".join(traceback.format_exception(error)))
        raise ControlError(
            f'importing "{module_name}" has failed',
            why=f"{type(error).__name__}: {error}",
            try_=f"{sys.executable} -c 'import {module_name}'",
        ) from None
    try:
        handler: Handler = attrgetter(name)(module)
    except AttributeError:
        meant = did_you_mean(name, dir(module))
        raise ControlError(
            f'{getattr(module, "__file__", None) or module_name} has no "{name}"',
            try_=f'did you mean "{meant}"?' if meant else (),
        ) from None
    return handler


def function_of(handler: Handler) -> Handler:
    """Return the function behind decorators, a `partial` or a callable object."""
    inner: Any = inspect.unwrap(handler)
    if isinstance(inner, partial):
        return function_of(inner.func)
    function: Handler = inner if inspect.isroutine(inner) else inner.__call__
    return function


def job_type(handler: Handler) -> Any:
    """Return the T of a parameter `job: zraft.Delivery[T]`, or Any; TypeError for a wrong one."""
    parameters = [*signature_of(handler, follow_wrapped=True).parameters.values()]
    # A decorator may pass another argument first.
    named = [one for one in parameters if "Delivery" in str(one.annotation)]
    job = next(iter(named or parameters), None)
    if job is None or job.annotation is job.empty:
        return Any
    # Only this annotation counts: others may name what only a type checker imports.
    alone = SimpleNamespace(__annotations__={"job": job.annotation})
    names = {"zraft": zraft, "Delivery": zraft.Delivery, "AsyncDelivery": zraft.AsyncDelivery}
    names |= getattr(function_of(handler), "__globals__", {})
    try:
        hint = get_type_hints(alone, names, include_extras=True)["job"]
    except (NameError, AttributeError, SyntaxError) as error:
        advice = "the jobs' type must be imported, and not only under TYPE_CHECKING"
        raise TypeError(f"{error}; {advice}") from None
    if get_origin(hint) is Annotated:
        hint = get_args(hint)[0]
    if (get_origin(hint) or hint) not in (zraft.Delivery, zraft.AsyncDelivery, Any, object):
        raise TypeError(
            f"a handler gets the job, and not its value; write `{job.name}:"
            f" zraft.Delivery[{getattr(hint, '__name__', hint)}]`, and use `{job.name}.value`"
        )
    return next(iter(get_args(hint)), Any)
