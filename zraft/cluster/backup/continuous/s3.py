"""A destination in S3, or in a store that is compatible with it.

obstore signs the requests, pages through listings, uploads in parts, and takes the endpoint, the
region and a session token from the variables `AWS_*`.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta

from obstore.exceptions import BaseError
from obstore.store import S3Store

from zraft.cluster.backup.continuous.folder import PIECE_BYTES
from zraft.errors import StorageError

PARTS_AT_ONCE = 2  # of 5 MiB each. They share the link, and each must arrive within `SILENCE`
SILENCE = timedelta(minutes=2)


class Bucket:
    """A `Destination`."""

    def __init__(self, bucket: str, prefix: str, key_id: str, secret: str) -> None:
        self.name = f"s3://{bucket}/{prefix}".rstrip("/")
        with self._errors("open"):
            self._store = S3Store(
                bucket,
                prefix=prefix or None,
                access_key_id=key_id,
                secret_access_key=secret,
                client_options={
                    "allow_http": True,  # only an endpoint that the user has named can have it
                    "timeout": timedelta(days=1),  # rule 16: it covers a whole download
                    "read_timeout": SILENCE,
                },
                # The follower tries again itself, and should say soon that something is wrong.
                retry_config={"max_retries": 4, "retry_timeout": 2 * SILENCE},
            )

    def put(self, path: str, content: bytes | Iterable[bytes]) -> None:
        """See `Destination`. Pieces become a multipart upload, whose last call makes it appear."""
        with self._errors("write", path):
            self._store.put(path, content, max_concurrency=PARTS_AT_ONCE)

    def get(self, path: str) -> Iterator[bytes]:
        """See `Destination`."""
        with self._errors("read", path):
            yield from map(bytes, self._store.get(path).stream(PIECE_BYTES))

    def paths(self) -> list[str]:
        """See `Destination`."""
        with self._errors("list"):
            return [one["path"] for page in self._store.list(chunk_size=1000) for one in page]

    def exists(self, path: str) -> bool:
        """See `Destination`."""
        with self._errors("read", path), suppress(FileNotFoundError):
            self._store.head(path)
            return True
        return False

    def delete(self, paths: Sequence[str]) -> None:
        """See `Destination`."""
        with self._errors("delete", paths[0].partition("/")[0]):
            self._store.delete(paths)

    @contextmanager
    def _errors(self, action: str, path: str = "") -> Iterator[None]:
        try:
            yield
        except (BaseError, OSError, ValueError) as error:
            what = f"cannot {action} {self.name}/{path}".rstrip("/")
            raise _explained(what, str(error)) from error


def _explained(what: str, message: str) -> StorageError:
    """Return an error with the reason in obstore's message, which ends in a dump of Rust values."""
    words, _, dump = " ".join(message.split()).partition(" Debug source:")
    server = url[0] if (url := re.search(r"https?://[^/\s]+", words)) else "the server"
    advice = "check the bucket, the key and its rights, AWS_REGION and AWS_ENDPOINT_URL"
    if said := re.search(r"<Code>(.*?)</Code> ?<Message>(.*?)</Message>", words):
        words = f"{said[1]}: {said[2]}"
    # For a failed connection, the words are always "error sending request".
    elif flaw := re.search(r"InvalidCertificate\( (?:Other\w*\( )*(\w+)", dump):
        words = f"the certificate of {server} is not valid: {flaw[1]}"
        advice = "check AWS_ENDPOINT_URL; for a private CA, name its PEM file in SSL_CERT_FILE"
    elif cause := re.search(r'ConnectError\(.* (?:message|error): "(.*?)"', dump):
        words = f"no connection to {server}: {cause[1]}"
        advice = "check the server, the network, AWS_REGION and AWS_ENDPOINT_URL"
    return StorageError(what, why=words, try_=advice)
