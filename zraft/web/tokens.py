"""The dashboard's address and its two access tokens: read-only ("look") and full ("act").

Any user of this machine can reach a loopback port, so the dashboard requires a token. The web
process creates new tokens at each start and writes them where only the cluster's owner can read
them. `zraft dashboard` puts one into the URL's fragment, which browsers never send.
"""

import hmac
import http.client
import secrets
from contextlib import suppress
from pathlib import Path
from typing import Literal

import msgspec

from zraft import clock
from zraft.advice import suggest
from zraft.cluster.health.silence import error_in
from zraft.errors import Unavailable
from zraft.storage.files import OS_FILES, replace_file
from zraft.topology.addresses import WEB_FILE

Permission = Literal["look", "act"]
KEY_HEADER = "X-Zraft-Token"
POLL_MS = 50


class DashboardTokens(msgspec.Struct, frozen=True):
    """The content of `web.json`: the address and tokens of the running web process."""

    address: str  # HOST:PORT
    look: str
    act: str

    def permission_of(self, token: str) -> Permission | None:
        """Return the permission that a token grants; None if it is invalid."""
        if hmac.compare_digest(token.encode(), self.act.encode()):
            return "act"
        return "look" if hmac.compare_digest(token.encode(), self.look.encode()) else None

    def url(self, right: Permission) -> str:
        """Return the dashboard's URL with a token in it."""
        address = self.address.replace("0.0.0.0", "127.0.0.1").replace("[::]", "[::1]")
        return f"http://{address}/#token={self.act if right == 'act' else self.look}"

    def is_open(self) -> bool:
        """Return whether the web process that created these tokens responds."""
        connection = http.client.HTTPConnection(self.address, timeout=2)
        try:
            connection.request("HEAD", "/events", headers={KEY_HEADER: self.look})
            return connection.getresponse().status == http.HTTPStatus.OK
        except OSError, http.client.HTTPException:
            return False
        finally:
            connection.close()


def tokens_file(directory: Path) -> Path:
    """Return the path of `web.json` in a cluster's directory."""
    return directory / WEB_FILE


def make_tokens(directory: Path, address: str) -> DashboardTokens:
    """Create new tokens and write them to `web.json`; OSError if that fails."""
    tokens = DashboardTokens(address, secrets.token_urlsafe(16), secrets.token_urlsafe(16))
    replace_file(OS_FILES, tokens_file(directory), msgspec.json.encode(tokens))
    return tokens


def read_tokens(directory: Path) -> DashboardTokens | None:
    """Return what the last web process wrote; it may have ended."""
    try:
        return msgspec.json.decode(tokens_file(directory).read_bytes(), type=DashboardTokens)
    except OSError, msgspec.MsgspecError:
        return None


def wait_for_tokens(directory: Path, address: str, timeout_ms: int) -> DashboardTokens:
    """Return the tokens, once the web process serves the page; Unavailable if it is too late."""
    began_ms = clock.now_ms()
    why = "it is still starting, or its port is in use"
    while clock.now_ms() - began_ms < timeout_ms:
        tokens = read_tokens(directory)
        if tokens is not None and tokens.address == address and tokens.is_open():
            return tokens
        with suppress(OSError):
            stderr = (directory / "supervisor" / "web.err").read_text(errors="replace")
            why = error_in(stderr) or why  # each new attempt empties the file
        clock.pause(POLL_MS)
    raise Unavailable(
        f"the web process did not answer at {address} within {timeout_ms} ms",
        why=why,
        try_=(
            suggest("cluster up --dashboard --http PORT"),
            suggest("logs tail supervisor -e helper.*"),
        ),
    )
