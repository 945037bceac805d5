"""Join codes and access files: the text formats that carry a secret key.

    zr1:10.0.0.1:21000:Jq3…   a join code: a host's address and public key, and a secret key
    prod.zraft                an access file: a secret key, its role, and where the members are

The holder of either has the permissions of its key, until the key is revoked or expires.
"""

import base64
import re
from typing import NamedTuple, Self

import msgspec

from zraft.advice import Advisor, suggest
from zraft.cluster.connect.pasted import load_toml, unquoted
from zraft.cluster.connect.ports import HIGHEST_STORED_PORT, split_host
from zraft.errors import ControlError, ForeignDataError
from zraft.text import printable
from zraft.topology.addresses import KnownMember, KnownMembers, NodeAddress, tcp_endpoint
from zraft.topology.keys import KEY_BYTES, KeyPair, Role, pair_of
from zraft.topology.paths import HexId, render_toml

CODE_PREFIX = "zr1"
ACCESS_FORMAT = 1
ADVANCE_FORMAT = 2  # of a file that was made before its cluster
NO_ID = "0" * 16  # in such a file, for the cluster and its members

# A space may appear wherever a line was wrapped. Two keys are 86 characters of base64, and only
# four characters can be the last one. That catches most truncated codes that are followed by other
# words.
_CODE = re.compile(
    r"[zZ] ?[rR] ?1 ?:([][\w.: -]{1,400}?:(?: ?[\w+/-]){85} ?[AQgw])(?![\w+/-])", re.ASCII
)
_JOIN_FLAG = re.compile(r"(?<!\S)(?:--(?:host|listen|replace|cluster)|-C)\b")


class JoinCode(NamedTuple):
    """An invitation for a new host, printed by `cluster invite` and passed to `cluster join`."""

    host: str
    port: int  # of the supervisor there
    key: bytes  # the public key of that host
    secret: bytes  # of a key with the role `join`

    @classmethod
    def parse(cls, text: str) -> Self:
        """Return the code in a text, which may be wrapped, quoted, or a whole command.

        Raises:
            ControlError: the text has no code, a truncated one, or several (exit 2).
        """
        words = re.sub(r"[\s\\]+", " ", unquoted(text))
        found = {code[1].replace(" ", "") for code in _CODE.finditer(words)}
        if len(found) > 1:
            raise ControlError(
                f"this text has {len(found)} join codes", try_="paste only one of them"
            )
        if not found:
            raise _no_code(
                f"a code looks like {CODE_PREFIX}:10.0.0.1:21000: and 86 letters and digits"
            )
        if flag := _JOIN_FLAG.search(_CODE.sub("", words)):
            raise ControlError(
                f"the text with the join code also has {flag[0]}, which would have no effect there",
                try_="echo CODE | " + suggest("cluster join -").with_flags(flag[0]) + " …",
            )
        address, _, keys = found.pop().rpartition(":")
        try:
            host, port = split_host(address, HIGHEST_STORED_PORT)
        except ValueError as error:
            raise _no_code(str(error)) from None
        if not port:
            raise _no_code("it has no port")
        both = base64.urlsafe_b64decode(keys + "==")
        return cls(host, port, both[:KEY_BYTES], both[KEY_BYTES:])

    def __str__(self) -> str:
        keys = base64.urlsafe_b64encode(self.key + self.secret).decode().rstrip("=")
        address = tcp_endpoint(self.host, self.port).removeprefix("tcp://")
        return f"{CODE_PREFIX}:{address}:{keys}"

    @property
    def endpoint(self) -> str:
        """Return the endpoint of the supervisor to ask."""
        return tcp_endpoint(self.host, self.port, self.key.hex())

    @property
    def key_pair(self) -> KeyPair:
        """Return the key pair to ask with."""
        return pair_of(self.secret)


def _no_code(why: str) -> ControlError:
    return ControlError(
        "this is not a join code, or not all of it",
        why=why,
        try_=suggest("cluster invite", on="a host of the cluster"),
    )


class AccessFile(msgspec.Struct, frozen=True, kw_only=True):
    """A client's credentials, printed by `key add` and passed to `cluster use`.

    `index` is that of `addresses.KnownMembers`.
    """

    format: int = ACCESS_FORMAT
    cluster: str
    cluster_id: HexId
    label: str
    role: Role
    user: str = ""  # whose rights the key has; only for display, and older versions ignore it
    secret: str
    index: int
    create_until: int = 0  # as in the hosts file, if the two were made together
    members: list[KnownMember]

    @property
    def key_pair(self) -> KeyPair:
        """Return its key pair."""
        return pair_of(bytes.fromhex(self.secret))

    @property
    def lacks_id(self) -> bool:
        """Return whether it was made before its cluster, and has not been renewed since."""
        return self.format == ADVANCE_FORMAT and self.cluster_id == NO_ID

    def with_members(self, known: KnownMembers) -> Self:
        """Return the same key for this cluster and its members."""
        return msgspec.structs.replace(
            self, cluster_id=known.cluster_id, index=known.index, members=known.members
        )


def render_access_file(access: AccessFile) -> str:
    """Return the text that `parse_access_file` reads back."""
    plain = msgspec.to_builtins(access)
    members = plain.pop("members")
    for optional in ("user", "create_until"):
        if not plain[optional]:
            del plain[optional]
    # A key that was made in advance gets another label if a restored cluster has this one.
    name = access.key_pair.public.hex()[:16] if access.format == ADVANCE_FORMAT else access.label
    # Elsewhere, the cluster's name may belong to another cluster.
    revoke = suggest("key revoke", name, on="a host of the cluster")
    heading = (
        f'# Access to the zraft cluster "{access.cluster}". Keep this file secret.\n'
        f"# To revoke it, {Advisor(access.cluster).render(revoke)}\n"
    )
    return heading + render_toml(plain, members=members)


def parse_access_file(text: str, source: str) -> AccessFile:
    """Parse an access file, which may have been pasted.

    Raises:
        ForeignDataError: `source` is not an access file, or has a newer format (exit 65).
    """
    again = suggest("key add LABEL", on="a host of the cluster") + " > prod.zraft"
    if not text.strip():
        raise ForeignDataError(
            f"{source} is empty", why="the command that was to write it failed", try_=again
        )
    try:
        fields = load_toml(text)
        if isinstance(fields.get("format"), int) and fields["format"] > ADVANCE_FORMAT:
            raise ForeignDataError(
                f"{source} has format {fields['format']}",
                why=f"this zraft reads formats up to {ADVANCE_FORMAT}",
                try_="install the version of zraft that the cluster runs",
            )
        access = msgspec.convert(fields, AccessFile)
        if len(bytes.fromhex(access.secret)) != KEY_BYTES or not access.members:
            raise ValueError("a key or the members are missing")
        for member in access.members:
            NodeAddress.parse(member.address)
    except (ValueError, msgspec.ValidationError, ControlError) as error:
        why = error.what if isinstance(error, ControlError) else str(error)
        raise ForeignDataError(
            f"{source} is not an access file", why=printable(why), try_=again
        ) from error
    return access
