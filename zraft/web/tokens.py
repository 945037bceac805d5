"""Where the page is, and the two keys to it: one to look, one to act.

Any user of this machine reaches a port of the loopback, so the address alone opens nothing. The web
process makes new keys at each start and writes them where only the cluster's owner can read them.
`zraft dashboard` puts one into the URL's fragment, which no browser sends to anybody.
"""

from __future__ import annotations

import hmac
import http.client
import secrets
from pathlib import Path
from typing import Literal

import msgspec

from zraft.storage.files import OS_FILES, replace_file
from zraft.topology.addresses import WEB_FILE

Right = Literal["look", "act"]
KEY_HEADER = "X-Zraft-Token"


class Door(msgspec.Struct, frozen=True):
    """`web.json`, while the web process runs."""

    address: str  # HOST:PORT
    look: str
    act: str

    def right_of(self, key: str) -> Right | None:
        """Return what a key allows."""
        if hmac.compare_digest(key.encode(), self.act.encode()):
            return "act"
        return "look" if hmac.compare_digest(key.encode(), self.look.encode()) else None

    def url(self, right: Right) -> str:
        """Return the page's URL with a key in it."""
        address = self.address.replace("0.0.0.0", "127.0.0.1").replace("[::]", "[::1]")
        return f"http://{address}/#token={self.act if right == 'act' else self.look}"

    def is_open(self) -> bool:
        """Return whether the web process that made these keys answers."""
        connection = http.client.HTTPConnection(self.address, timeout=2)
        try:
            connection.request("HEAD", "/events", headers={KEY_HEADER: self.look})
            return connection.getresponse().status == http.HTTPStatus.OK
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()


def door_file(directory: Path) -> Path:
    """Return where the keys are, for a cluster's directory."""
    return directory / WEB_FILE


def make_door(directory: Path, address: str) -> Door:
    """Make new keys and write them down. OSError: nobody could find them there."""
    door = Door(address, secrets.token_urlsafe(16), secrets.token_urlsafe(16))
    replace_file(OS_FILES, door_file(directory), msgspec.json.encode(door))
    return door


def read_door(directory: Path) -> Door | None:
    """Return what the last web process wrote; it may have ended."""
    try:
        return msgspec.json.decode(door_file(directory).read_bytes(), type=Door)
    except (OSError, msgspec.MsgspecError):
        return None
