"""Tokens: how a restored host learns of members whose keys it does not know (ADR 34).

An image from before a host joined refuses that host's connections, so no watermark reaches it. So
each node makes a *token* for every member on another host: a CURVE key pair, derived from the
secret key of its host, the cluster's id, a random series and a running number. While a member gets
no connection to the maker, it also tries one with that key. The gate admits none of these, but sees
the key. If it is one of the numbers that the maker has yet to use, the maker was rolled back.

No sound node stops:

    a token leaves only once its number is durable    so a crash forgets none
    numbers stay on record for ever                   so a removed member proves nothing
    a lost or damaged record starts a new series      so the tokens that it listed prove nothing
    no other host can derive a token                  and after a rekey, not with the old key either
"""

import hmac
import secrets
from functools import cache
from pathlib import Path

from msgspec.structs import replace

from zraft.advice import suggest
from zraft.core.model import NOBODY, MemberId, MemberInfo
from zraft.core.raft import Raft
from zraft.errors import OutdatedDataError, StorageError
from zraft.node.discovery.member_table import MemberTable
from zraft.protocol.wire import Token
from zraft.storage.files import OS_FILES, Files
from zraft.storage.restore_proofs import HeldToken, TokenRecord, read_tokens, write_tokens
from zraft.topology.keys import KeyPair, pair_of
from zraft.transport.peers import PeerSockets

AHEAD = 32
"""How many unused numbers are recognized. One holder among that many later members is enough."""
HELD_PER_NODE = 2
"""An image may also hold the member that the present one of that name has replaced."""
EVERY_MS = 250


class TokenLedger:
    """The tokens that this member has made, and those that it holds."""

    def __init__(
        self, directory: Path, keys: KeyPair, cluster_id: str, *, files: Files = OS_FILES
    ) -> None:
        """Call this after `next_incarnation`, whose sync makes the file that is read durable."""
        self.host_key = keys.public
        self._directory = directory
        self._host_secret = keys.secret
        self._cluster_id = cluster_id
        self._files = files
        self._token = cache(self._derive)
        found = read_tokens(directory, files=files)
        self._record = found or TokenRecord(series=secrets.token_hex(32))
        if found is None:
            self._save(self._record)  # an image needs the series, also one from before any token

    def make(self, member: MemberId) -> bytes | None:
        """Return the secret key of a member's token; None if it cannot be recorded now."""
        made_for, holder = self._record.made_for, f"{member:016x}"
        if holder in made_for:
            return self._token(made_for.index(holder)).secret
        is_recorded = self._save(replace(self._record, made_for=(*made_for, holder)))
        return self._token(len(made_for)).secret if is_recorded else None

    def is_token(self, key: bytes) -> bool:
        """Return whether a public key is that of a token which this member remembers making.

        Raises:
            OutdatedDataError: it has made the token, and does not remember that (exit 65).
        """
        made = len(self._record.made_for)
        if any(self._token(number).public == key for number in range(made)):
            return True
        if any(self._token(number).public == key for number in range(made, made + AHEAD)):
            name = self._directory.name
            raise OutdatedDataError(
                "this host was put back to a time before another one joined",
                why=f"a member has presented a token that {name} made for it, and {name} has no "
                "record of that: the cluster has gone on, on hosts that this one does not know",
                try_=(
                    suggest("cluster status", on="another host")
                    + ", and "
                    + suggest("cluster invite"),
                    suggest(
                        "cluster down --here --purge", note="only if that host has shown a quorum"
                    ),
                    "echo CODE | " + suggest("cluster join -", replace=name, note="after that"),
                ),
            )
        return False

    def keep(self, maker: MemberInfo, secret: bytes) -> bool:
        """Record a token that another member has made; return whether it is durable."""
        token, held = HeldToken(maker.name, maker.key.hex(), secret.hex()), self._record.held
        if token in held:
            return True
        earlier = [one for one in held if one.name == maker.name]
        others = [one for one in held if one.name != maker.name]
        newest = [*earlier, token][-HELD_PER_NODE:]
        return self._save(replace(self._record, held=(*others, *newest)))

    def held(self, maker: MemberInfo) -> list[bytes]:
        """Return the secret keys of the tokens that a node of this name and host has made."""
        wanted = maker.name, maker.key.hex()
        return [bytes.fromhex(t.secret) for t in self._record.held if (t.name, t.host) == wanted]

    def _derive(self, number: int) -> KeyPair:
        text = f"zraft token {self._cluster_id} {self._record.series} {number}"
        return pair_of(hmac.digest(self._host_secret, text.encode(), "sha256"))

    def _save(self, record: TokenRecord) -> bool:
        """Return whether that worked. A failure stops no node: the holder asks again."""
        try:
            write_tokens(self._directory, record, files=self._files)
        except StorageError:
            return False
        self._record = record
        return True


class TokenExchange:
    """Asks the members on other hosts for tokens, answers them, and presents what it holds."""

    def __init__(
        self, ledger: TokenLedger, raft: Raft, where: MemberTable, peers: PeerSockets
    ) -> None:
        self._ledger = ledger
        self._raft = raft
        self._where = where
        self._peers = peers
        self._answered: dict[MemberId, int] = {}  # by which incarnation; the next may be rekeyed
        self._unconnected: set[MemberId] = set()  # at the last look
        self._due_ms = 0

    def on_iteration(self, now_ms: int) -> None:
        """Present tokens where there is no connection, and ask for those that are missing."""
        if now_ms < self._due_ms:
            return
        self._due_ms = now_ms + EVERY_MS
        peers, was_unconnected = self._peers, self._unconnected
        self._unconnected = set()
        for member, info in self._where.members.items():
            if info.key == self._ledger.host_key or not peers.has_peer(member):
                continue
            if not peers.connected(member):
                self._unconnected.add(member)
                # Not at every start: a replaced member's token makes its successor warn.
                if member in was_unconnected:
                    peers.present(member, self._ledger.held(info))
            elif self._takes_part() and self._answered.get(member) != peers.incarnation(member):
                peers.send_token(Token(self._raft.state.me, member), now_ms)

    def on_token(self, token: Token, now_ms: int) -> None:
        """Keep a member's token, or answer its request for one."""
        sender = self._where.members.get(token.src)
        if sender is None:
            return
        if token.secret:
            if self._ledger.keep(sender, token.secret):
                self._answered[token.src] = self._peers.incarnation(token.src)
        elif self._takes_part() and (secret := self._ledger.make(token.src)):
            self._peers.send_token(Token(token.dst, token.src, secret), now_ms)

    def _takes_part(self) -> bool:
        """A copy that may yet be refused must make no token: that would stop the real directory."""
        return self._raft.leader_id != NOBODY
