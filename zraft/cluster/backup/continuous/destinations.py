"""Where chains are kept. Paths are relative to the destination, and errors are `StorageError`s."""

import os
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Protocol

from zraft.cluster.backup.continuous.folder import Content, Folder
from zraft.errors import ConfigError, ControlError
from zraft.text import install_hint, is_url

TIMEOUT_MS, FETCH_TIMEOUT_MS = 60_000, 2 * 3_600_000

_S3_URL = re.compile(r"s3://([A-Za-z0-9._-]+)(?:/(.*))?")
_CREDENTIALS = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
_FORMS = {  # obstore crashes on others, as with a missing scheme, or a line end of Windows
    **dict.fromkeys(("AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN"), (r"[!-~]+", "one word")),
    **dict.fromkeys(("AWS_REGION", "AWS_DEFAULT_REGION"), (r"[\w-]+", "a name like eu-west-1")),
    **dict.fromkeys(
        ("AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"),
        (r"https?://[\w.:\[\]-]+[\w/.-]*", "a URL like https://s3.example.org"),
    ),
}


class Destination(Protocol):
    """A folder or a bucket."""

    name: str

    def put(self, path: str, content: Content) -> None:
        """Store a file durably. It appears whole, or not at all."""

    def get(self, path: str) -> Iterator[bytes]:
        """Yield a file's content in pieces."""

    def chain_names(self) -> Iterable[str]:
        """Return the names of all chains, and perhaps of other folders, in any order."""

    def paths(self, chain: str = "") -> Iterable[str]:
        """Return the paths of the files in one chain or in all, and perhaps others, unsorted."""

    def exists(self, path: str) -> bool:
        """Return whether a file exists. Raises if that is unknown."""

    def delete(self, paths: Sequence[str]) -> None:
        """Delete files of one chain."""


def open_destination(
    text: str,
    *,
    timeout_ms: int = TIMEOUT_MS,
    on_retry: Callable[[str], None] | None = None,
    should_stop: Callable[[], bool] = lambda: False,
) -> Destination:
    """Return the destination that a user has named. This sends no request.

    Args:
        timeout_ms: how long a call waits for S3 to make progress.
        on_retry: with it, `get` and `paths` outlast errors that may pass, until that timeout, and
            go on where they were. It gets a message about once a minute, in the calling thread.
        should_stop: once it is true, S3 may be silent for only a few seconds.

    Raises:
        ControlError: it is neither a path nor a URL of S3 (exit 2).
        ConfigError: S3 lacks its credentials or its library (exit 78).
    """
    if text and not is_url(text):
        return Folder(Path(text).absolute())
    if (url := _S3_URL.fullmatch(text)) is None:
        raise ControlError(
            f'"{text}" is no destination for backups', try_="a folder, or s3://BUCKET/PREFIX"
        )
    # Rule 16. Without them, obstore would ask the address of a cloud's metadata server.
    if missing := [name for name in _CREDENTIALS if not os.environ.get(name)]:
        raise ConfigError(
            f"{text} needs {' and '.join(missing)}",
            why="zraft reads credentials only from these variables, not from ~/.aws or a role",
            try_="set them, with AWS_REGION; for another provider than AWS, also AWS_ENDPOINT_URL",
        )
    for name, (pattern, form) in _FORMS.items():
        if name in os.environ and not re.fullmatch(pattern, os.environ[name], re.ASCII):
            raise ConfigError(f"{name} must be {form}", try_="correct it, or unset it")
    try:
        from zraft.cluster.backup.continuous.s3 import Bucket
    except ModuleNotFoundError as error:
        raise ConfigError(
            f"{text} needs the package {error.name}", try_=install_hint("s3")
        ) from None
    key_id, secret = (os.environ[name] for name in _CREDENTIALS)
    return Bucket(
        url[1],
        (url[2] or "").strip("/"),
        (key_id, secret),
        timeout_ms=timeout_ms,
        on_retry=on_retry,
        should_stop=should_stop,
    )
