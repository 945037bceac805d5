"""The TLS of a gateway's port: it follows renewed files, and reports failed handshakes."""

import asyncio
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial

from zraft import clock
from zraft.cluster.checks.gateway_tls import load_tls, reason_of, server_warnings
from zraft.cluster.checks.gateways import file_stamps
from zraft.config import Etcd
from zraft.errors import ConfigError
from zraft.events.spec import EventReporter
from zraft.topology.addresses import host_and_port

RETRY_MS = 1_000  # after a failed load, which may have lacked only a file descriptor
WINDOW_MS = 60_000
LINES_PER_WINDOW = 5  # for each reason, so that a port scan hides no other

HUNG_UP = "the client hangs up during the handshake, as some do that refuse the certificate"


@dataclass(slots=True)
class _Handshake:
    """The progress of one handshake."""

    on_failure: Callable[[ssl.SSLError], None]
    steps: int = 0  # asyncio takes the first one before the client has sent anything
    error: str = HUNG_UP


_handshake: ContextVar[_Handshake] = ContextVar("handshake")
"""Of the current connection: asyncio runs its callbacks in the context of the task that made it."""


class _Session(ssl.SSLObject):
    """Tells the client why its handshake has failed. asyncio would drop that alert."""

    _failure: ssl.SSLError | None = None

    def do_handshake(self) -> None:
        if self._failure is not None:
            raise self._failure
        handshake = _handshake.get()
        handshake.steps += 1
        try:
            super().do_handshake()
        except ssl.SSLWantReadError, ssl.SSLSyscallError:
            raise
        except ssl.SSLError as error:
            self._failure = error
            handshake.error = _explained(reason_of(error))
            handshake.on_failure(error)
            raise ssl.SSLWantReadError from None  # for this one, asyncio sends what is pending
        handshake.error = ""


@dataclass(slots=True)
class _Failures:
    """The handshakes that have failed for one reason."""

    window_ends_ms: int
    lines: int = 0  # in this window
    skipped: int = 0  # since the last line


class ServerTls:
    """Gives each new connection the newest usable certificate, key and CA."""

    def __init__(
        self, settings: Etcd, node: str, report: EventReporter, on_handshake: Callable[[str], None]
    ) -> None:
        """Load the files; ConfigError if they are unusable.

        `on_handshake` gets the error of each handshake that a client has begun, or an empty text.
        """
        self._on_handshake = on_handshake
        self._settings = settings
        self._node = node
        self._report = report
        self._failures: dict[str, _Failures] = {}  # OpenSSL has a fixed list of reasons
        self._stamps = self._read_stamps()
        self._failed_ms: int | None = None  # when the current files last failed to load
        self._context = self._load()

    def context_for(self, accepted: socket.socket) -> ssl.SSLContext:
        """Return the settings for a connection. Call it in the task that does the handshake."""
        handshake = _Handshake(partial(self._on_failure, accepted))
        _handshake.set(handshake)
        task = asyncio.current_task()
        assert task is not None, "it ends with the handshake"
        task.add_done_callback(lambda _: self._on_end(handshake))
        stamps, failed_ms = self._read_stamps(), self._failed_ms
        is_new, self._stamps = stamps != self._stamps, stamps
        if is_new or (failed_ms is not None and clock.now_ms() - failed_ms >= RETRY_MS):
            self._reload(is_new=is_new)
        return self._context

    def _on_end(self, handshake: _Handshake) -> None:
        if handshake.steps > 1:  # a probe only connects
            self._on_handshake(handshake.error)

    def _read_stamps(self) -> list[tuple[int, ...]]:
        return file_stamps((self._settings.cert, self._settings.key, self._settings.ca))

    def _reload(self, *, is_new: bool) -> None:
        try:
            self._context = self._load()
        except ConfigError as error:  # often a renewal that has replaced only one file so far
            self._failed_ms = clock.now_ms()
            if is_new:
                self._report(
                    "tls.reload_failed", name=self._node, text=f"{error.what}: {error.why}"
                )
        else:
            self._failed_ms = None
            self._report("tls.reloaded", name=self._node)

    def _load(self) -> ssl.SSLContext:
        context = load_tls(self._settings)
        context.sslobject_class = _Session
        for warning in server_warnings(self._settings):
            self._report("tls.doubted", name=self._node, text=warning)
        return context

    def _on_failure(self, accepted: socket.socket, error: ssl.SSLError) -> None:
        asyncio.get_running_loop().call_soon(_shut_down, accepted)  # after the alert
        reason, now_ms = reason_of(error), clock.now_ms()
        failures = self._failures.setdefault(reason, _Failures(now_ms))
        if now_ms >= failures.window_ends_ms:
            failures.window_ends_ms, failures.lines = now_ms + WINDOW_MS, 0
        if failures.lines >= LINES_PER_WINDOW:
            failures.skipped += 1
            return
        self._report(
            "tls.refused",
            name=self._node,
            client=_address_of(accepted),
            reason=_explained(reason),
            skipped=failures.skipped,
        )
        failures.lines, failures.skipped = failures.lines + 1, 0


def _explained(reason: str) -> str:
    """Add what OpenSSL's most common reasons mean here."""
    if " alert " in reason:
        return f"the client refuses the gateway: {reason}"
    if reason in {"http request", "wrong version number"}:
        return f"the client does not speak TLS, and needs an https URL: {reason}"
    if "issuer certificate" in reason or "signed certificate" in reason:
        return f"etcd.ca has not signed the client's certificate: {reason}"
    return reason


def _address_of(accepted: socket.socket) -> str:
    try:
        return host_and_port(*accepted.getpeername()[:2])
    except OSError:  # it has reset the connection
        return "an unknown address"


def _shut_down(accepted: socket.socket) -> None:
    with suppress(OSError):  # it is closed already
        accepted.shutdown(socket.SHUT_RDWR)
