"""A destination in S3, or in a store that is compatible with it.

obstore signs the requests, pages through listings, uploads in parts, and takes the endpoint, the
region and a session token from the variables `AWS_*`. It also repeats a failed request a few times.
The timeouts are ours, because they count from the last progress (rule 16).
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import cache, partial
from itertools import batched
from typing import Any

from obstore.exceptions import BaseError
from obstore.store import S3Store

from zraft import clock
from zraft.cluster.backup.continuous.background import Work, results_of
from zraft.cluster.backup.continuous.folder import PIECE_BYTES, Content
from zraft.cluster.backup.continuous.s3_errors import failure_of
from zraft.errors import StorageError
from zraft.inputs.units import format_ms

PARTS_AT_ONCE = 2
IN_FLIGHT_BYTES = PARTS_AT_ONCE * (5 << 20)  # obstore's parts are the smallest that S3 takes
SLOWEST_BYTES_PER_MS = 8  # of an upload
PROGRESS_BYTES = 64 << 10  # of a download
RETRY_AFTER_MS = 60_000  # of silence
STOP_AFTER_MS = 5_000  # of silence, once the user has asked to stop
FIRST_PAUSE_MS, LAST_PAUSE_MS, WARN_EVERY_MS = 500, 15_000, 60_000
RETRIES = 4  # a follower tries again itself, and should say soon that something is wrong
RETRIES_OF_A_PART = 10  # after that, it would have to send all parts again


class Bucket:
    """A `Destination`. `open_destination` explains the arguments."""

    def __init__(
        self,
        bucket: str,
        prefix: str,
        credentials: tuple[str, str],
        *,
        timeout_ms: int,
        on_retry: Callable[[str], None] | None,
        should_stop: Callable[[], bool],
    ) -> None:
        self.name = f"s3://{bucket}/{prefix}".rstrip("/")
        self._timeout_ms, self._on_retry, self._should_stop = timeout_ms, on_retry, should_stop
        self._silence_ms = timeout_ms if on_retry is None else min(timeout_ms, RETRY_AFTER_MS)
        self._store = cache(partial(_new_store, bucket, prefix, credentials, self._silence_ms))
        self._needs_checksums = self._has_answered = False
        self._next_warning_ms = 0
        with self._errors("open"):
            self._store()

    def put(self, path: str, content: Content) -> None:
        """See `Destination`. Pieces become a multipart upload, whose last call makes it appear."""
        with self._errors("write", path):
            if not self._needs_checksums:
                try:
                    return self._upload(path, content)
                except BaseError as error:
                    # Object Lock needs them. They are no default, as some providers refuse them.
                    self._needs_checksums = bool(re.search("(?i)content-md5", str(error)))
                    if not self._needs_checksums:
                        raise
            return self._upload(path, content, checksum_algorithm="SHA256")

    def _upload(self, path: str, content: Content, **config: str) -> None:
        """obstore shows nothing of a part's way. So it may be slow, while S3 answers a `HEAD`."""
        in_parts, in_flight, answered_ms = True, IN_FLIGHT_BYTES, 0
        if isinstance(content, bytes):
            in_parts, in_flight = False, min(len(content), IN_FLIGHT_BYTES)
        store = self._store(IN_FLIGHT_BYTES // SLOWEST_BYTES_PER_MS, in_parts, **config)

        def send(deliver: Callable[[None], None]) -> None:
            body = content if isinstance(content, bytes) else _announced(content(), deliver)
            store.put(path, body, max_concurrency=PARTS_AT_ONCE)

        def check(since_ms: int) -> None:
            nonlocal answered_ms
            now_ms, alive_ms = clock.now_ms(), max(since_ms, answered_ms)
            is_in_time = now_ms < since_ms + in_flight // SLOWEST_BYTES_PER_MS
            if is_in_time and now_ms > alive_ms + self._allowed_silence_ms() // 2:
                with suppress(BaseError, FileNotFoundError):  # a refusal is an answer too
                    _finish(lambda _: self._store().head(path), lambda _: self._check(alive_ms))
                answered_ms = alive_ms = clock.now_ms()
            self._check(alive_ms)

        _finish(send, check)

    def get(self, path: str) -> Iterator[bytes]:
        """See `Destination`."""
        piece, offset = bytearray(), 0

        def download_rest(deliver: Callable[[memoryview], None]) -> None:
            got = self._store().get(path, options={"range": {"offset": offset}} if offset else {})
            for chunk in got.stream(PROGRESS_BYTES):
                deliver(memoryview(chunk))

        with self._errors("read", path):
            for chunk in self._retried(download_rest):
                piece += chunk
                offset += len(chunk)
                if len(piece) >= PIECE_BYTES:
                    yield piece.take_bytes()
        if piece:
            yield piece.take_bytes()

    def chain_names(self) -> list[str]:
        """See `Destination`."""

        def list_all(deliver: Callable[[Sequence[str]], None]) -> None:
            deliver(self._store().list_with_delimiter()["common_prefixes"])

        with self._errors("list"):
            return [name for names in self._retried(list_all) for name in names]

    def paths(self, chain: str = "") -> list[str]:
        """See `Destination`."""
        found: dict[str, None] = {}

        def list_rest(deliver: Callable[[list[str]], None]) -> None:
            # Not every provider lists in order. Then the listing has to begin again.
            last = max(found) if found and [*found] == sorted(found) else None
            for page in self._store().list(chain or None, offset=last, chunk_size=1000):
                deliver([one["path"] for one in page])

        with self._errors("list"):
            for page in self._retried(list_rest):
                found |= dict.fromkeys(page)
        return [*found]

    def exists(self, path: str) -> bool:
        """See `Destination`."""
        with self._errors("read", path), suppress(FileNotFoundError):
            _finish(lambda _: self._store().head(path), self._check)
            return True
        return False

    def delete(self, paths: Sequence[str]) -> None:
        """See `Destination`."""

        def delete_all(store: S3Store, at_once: int, deliver: Callable[[None], None]) -> None:
            for batch in batched(paths, at_once, strict=False):
                store.delete(batch)
                deliver(None)

        with self._errors("delete", paths[0].partition("/")[0]):
            try:
                _finish(partial(delete_all, self._store(), 1000), self._check)
            except BaseError:  # Google and Alibaba lack that request, and each has its own refusal
                singly = self._store(disable_bulk_delete=True)
                _finish(partial(delete_all, singly, 100), self._check)

    def _retried[T](self, work: Work[T]) -> Iterator[T]:
        """Yield what the work delivers. With `on_retry`, call it again after a passing failure."""
        progress_ms, pause_ms = clock.now_ms(), FIRST_PAUSE_MS

        def check(since_ms: int) -> None:
            self._check(since_ms)
            _require_progress(progress_ms, self._timeout_ms)

        while True:
            try:
                for result in results_of(work, check):
                    self._has_answered = True
                    yield result
                    progress_ms, pause_ms = clock.now_ms(), FIRST_PAUSE_MS
            except (BaseError, TimeoutError) as error:
                now_ms, (why, _, kind) = clock.now_ms(), failure_of(error)
                left_ms = progress_ms + self._timeout_ms - now_ms
                # Where no connection was ever made, the endpoint is more likely to be wrong.
                self._has_answered |= kind == "passing"
                may_pass = kind != "lasting" and self._has_answered
                if self._on_retry is None or not may_pass or left_ms <= pause_ms:
                    raise
                if now_ms >= self._next_warning_ms:
                    self._next_warning_ms = now_ms + WARN_EVERY_MS
                    self._on_retry(f"{self.name}: {why}; trying again for {format_ms(left_ms)}")
                clock.pause(pause_ms)
                pause_ms = min(2 * pause_ms, LAST_PAUSE_MS)
            else:
                return

    def _allowed_silence_ms(self) -> int:
        return min(self._silence_ms, STOP_AFTER_MS) if self._should_stop() else self._silence_ms

    def _check(self, since_ms: int) -> None:
        _require_progress(since_ms, self._allowed_silence_ms())

    @contextmanager
    def _errors(self, action: str, path: str = "") -> Iterator[None]:
        try:
            yield
        except (BaseError, OSError, ValueError) as error:
            why, advice, kind = failure_of(error)
            if kind == "passing" and self._should_stop():  # no timeout would have helped
                advice = "the same command once S3 answers; until then, the copy gets no changes"
            what = f"cannot {action} {self.name}/{path}".rstrip("/")
            raise StorageError(what, why=why, try_=advice) from error


def _announced(pieces: Iterable[bytes], deliver: Callable[[None], None]) -> Iterator[bytes]:
    """obstore takes the next piece once it has room for it, so each one means progress."""
    for piece in pieces:
        deliver(None)
        yield piece


def _new_store(
    bucket: str,
    prefix: str,
    credentials: tuple[str, str],
    silence_ms: int,
    sending_ms: int = 0,
    in_parts: bool = False,
    **config: Any,
) -> S3Store:
    retries = RETRIES_OF_A_PART if in_parts else RETRIES
    longest = timedelta(milliseconds=silence_ms + sending_ms)  # obstore counts sending as waiting
    return S3Store(
        bucket,
        prefix=prefix or None,
        access_key_id=credentials[0],
        secret_access_key=credentials[1],
        client_options={
            "allow_http": True,  # only an endpoint that the user has named can have it
            "timeout": timedelta(days=1),  # it covers a whole download
            "read_timeout": longest + timedelta(seconds=1),  # ends a request that was given up
        },
        retry_config={"max_retries": retries, "retry_timeout": longest},
        **config,
    )


def _finish(work: Work[None], check: Callable[[int], None]) -> None:
    for _ in results_of(work, check):
        pass


def _require_progress(since_ms: int, limit_ms: int) -> None:
    if clock.now_ms() > since_ms + limit_ms:
        raise TimeoutError(f"no progress for {format_ms(limit_ms)}")
