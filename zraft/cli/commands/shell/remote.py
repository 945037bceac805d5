"""Requests to a class that is known only by its name, and advice if the name is of another kind."""

from contextlib import suppress

import msgspec

from zraft.advice import Text, suggest
from zraft.client.engine.reasons import Reason, refusal_of
from zraft.errors import (
    ControlError,
    InvalidCommand,
    PermissionDenied,
    Unavailable,
    Unsupported,
    ZraftError,
    did_you_mean,
)
from zraft.machine.kv.commands import encode_level_query
from zraft.machine.objects import shell
from zraft.machine.objects.addressed import encode_addressed
from zraft.protocol.client import Consistency
lazy from zraft.client.sync.client import Client
lazy from zraft.client.values.arguments import ReadConsistency

_SQLITE_ROOT = "sqlite/"  # as in `zraft.sqlite.store.layout`, whose import needs APSW
TIMEOUT_MS = 30_000  # a query may compute for 10 s, and may wait for others first


_decode_answer = msgspec.msgpack.Decoder(shell.ShellAnswer).decode


class RemoteClass:
    """A class beside the store, or one that is the cluster's whole state machine."""

    def __init__(
        self, client: Client, name: str, at: str | None, consistency: ReadConsistency
    ) -> None:
        """A class is known without its module, so `name` may have one or not."""
        self.name = name.rpartition(":")[2]
        self._client = client
        self._at = at
        self._consistency: ReadConsistency = consistency
        self._has_store = True
        try:
            client.call(encode_level_query(), Consistency.STALE, at=at)
        except InvalidCommand:
            self._has_store = False

    def addressed(self, call: bytes) -> bytes:
        """Return the request that takes a call to this class."""
        return encode_addressed(self.name, call) if self._has_store else call

    def query(self, call: bytes) -> bytes:
        """Return the result of a query."""
        body = self.addressed(call)
        try:
            return self._client.query(body, consistency=self._consistency, at=self._at)
        except Unavailable as error:
            error.advice = (  # the usual advice is about keys
                suggest("cluster status"),
                "--timeout 2m    waits longer",
                "--consistency stale    takes what one node has, even without a quorum",
            )
            raise

    def ask[Expected](
        self, request: shell.ShellRequest | shell.Sql, expected: type[Expected]
    ) -> Expected:
        """Return a node's answer; raise ControlError if the user has to correct the request."""
        try:
            answer = _decode_answer(self.query(shell.encode_request(request)))
        except msgspec.MsgspecError:
            raise self._unknown_request() from None
        except PermissionDenied as error:
            if isinstance(request, shell.Sql):
                error.advice = [
                    "zraft sql needs an access file with the role admin, or a root user"
                ]
            raise
        except InvalidCommand as error:
            refusal = refusal_of(error)
            if refusal.reason is Reason.NOT_A_CALL:
                raise self._unknown_request() from None
            if refusal.reason is Reason.NO_CLASS:
                raise self._unknown_class(refusal.classes) from None
            raise
        if isinstance(answer, shell.Mistake):
            raise ControlError(answer.what, why=answer.why, try_=answer.try_)
        if not isinstance(answer, expected):
            raise self._unknown_request()
        return answer

    def cancel_interrupted(self) -> None:
        """Tell the node of an interrupted query now. A client does that only with its next send."""
        self._client.submit(encode_level_query(), Consistency.STALE, at=self._at)
        self._client.wait(timeout=0)

    def _unknown_class(self, classes: str) -> InvalidCommand:
        """Return the error for a name that is not in `classes`, the list in a node's refusal."""
        known = [] if classes == "none" else classes.split(", ")
        meant = did_you_mean(self.name, known)
        add = "to add a class, " + suggest("cluster up --object MODULE:CLASS", on="each host")
        return InvalidCommand(
            f"the cluster has no class {self.name}",
            why=f"its classes are {classes}" if known else "it has only the key-value store",
            try_=f"did you mean {meant}?" if meant else (add, suggest("cluster status")),
        )

    def _unknown_request(self) -> Unsupported:
        return Unsupported(
            f"the cluster cannot run this for {self.name}; nothing changed",
            why="it needs a replicated class, on nodes with zraft 0.8.0 or newer",
            try_=suggest("cluster status"),
        )


def advice_on_sqlite(client: Client, name: str) -> list[Text]:
    """Return the way to `zraft sqlite`, if the cluster has such a database."""
    with suppress(ZraftError, UnicodeError):
        if client.kv.scan(f"{_SQLITE_ROOT}{name}/", limit=1, keys_only=True):
            return [suggest("sqlite shell", name, note="it is a database of zraft.sqlite")]
        if client.kv.scan(_SQLITE_ROOT, limit=1, keys_only=True):
            return [suggest("sqlite list", note="shows the databases of zraft.sqlite")]
    return []


def advice_on_class(client: Client, name: str) -> list[Text]:
    """Return the way to `zraft sql`, if that takes this name."""
    for spelling in dict.fromkeys([name, name.capitalize()]):
        with suppress(ZraftError):
            remote = RemoteClass(client, spelling, None, "stale")
            remote.ask(shell.Sql(spelling, "SELECT 1"), shell.Selected)
            return [suggest("sql", spelling, note="it is a class, and no database of zraft.sqlite")]
    return []
