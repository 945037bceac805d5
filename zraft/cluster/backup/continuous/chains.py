"""The names of chains and their files. A listing reads nothing else.

    TIME-CLUSTER-RANDOM/00000000-TIME-REVISION.zbak       file 0, a full backup
    TIME-CLUSTER-RANDOM/00000001-TIME-REVISION.changes    the records

A state has two times (rule 7). It has every write from before the first, and none from after the
second. For a full backup, they are those of its chain and of its file. A record has the first in
its name, and the second in its head. Files with other names are never touched.
"""

import re
import secrets
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

import msgspec

from zraft import clock
from zraft.cluster.backup.continuous.destinations import Destination
from zraft.inputs.times import format_time
from zraft.protocol.results import Result

QUIET_MS = 60_000  # a cluster without changes gets a record this often

_TIME = r"\d{8}T\d{6}\.\d{3}Z"
_CHAIN = rf"{_TIME}-[0-9a-f]{{16}}-[0-9a-f]{{8}}"
_PATH = re.compile(rf"({_CHAIN})/(\d{{8,}})-({_TIME})-(\d+)\.(?:zbak|changes)")
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND = timedelta(milliseconds=1)


class ChainFile(NamedTuple):
    """A full backup or a record."""

    chain: str
    number: int
    time_ms: int  # by the follower's wall clock
    revision: int  # 0 for another state machine than the store

    @property
    def path(self) -> str:
        """Its name within the destination."""
        suffix = "changes" if self.number else "zbak"
        return f"{self.chain}/{self.number:08}-{_stamp(self.time_ms)}-{self.revision}.{suffix}"

    @property
    def cluster_id(self) -> str:
        """The id of its cluster, in hex."""
        return self.chain.split("-")[1]

    @property
    def as_of_ms(self) -> int:
        """Its state has every write that was acknowledged before this time."""
        return self.time_ms if self.number else _parse_stamp(self.chain.split("-")[0])

    @property
    def as_of(self) -> str:
        """That time, as `--before` reads it."""
        return format_time(self.as_of_ms * 1000)


class Chain(NamedTuple):
    """The files of one chain that exist, in order. There is at least one."""

    files: list[ChainFile]

    @property
    def last(self) -> ChainFile:
        """The newest file."""
        return self.files[-1]

    @property
    def missing(self) -> int | None:
        """The first number that has no file, although a later one has."""
        return next((at for at, file in enumerate(self.files) if file.number != at), None)


def first_file(cluster_id: int, as_of_ms: int, revision: int) -> ChainFile:
    """Return file 0 for a state that was just saved. No other process gets its name (rule 1)."""
    chain = f"{_stamp(as_of_ms)}-{cluster_id:016x}-{secrets.token_hex(4)}"
    return ChainFile(chain, 0, time_after_now_ms(), revision)


def time_before_now_ms() -> int:
    """Return the first time of a state that is about to be read (rule 7)."""
    return clock.wall_time_ns() // 1_000_000


def time_after_now_ms() -> int:
    """Return the second time of a state that has just been read."""
    return time_before_now_ms() + 1


def chains_in(paths: Iterable[str]) -> list[Chain]:
    """Return the chains among a destination's files, the one that ends last at the end."""
    found = defaultdict(list)
    for match in filter(None, map(_PATH.fullmatch, paths)):
        with suppress(ValueError):  # no such date
            _parse_stamp(match[1].split("-")[0])
            time_ms = _parse_stamp(match[3])
            found[match[1]].append(ChainFile(match[1], int(match[2]), time_ms, int(match[4])))
    chains = (Chain(sorted(files)) for files in found.values())  # no listing promises an order
    return sorted(chains, key=_end)


def _end(chain: Chain) -> tuple[int, str]:
    return chain.last.as_of_ms, chain.last.chain


def _stamp(time_ms: int) -> str:
    return f"{_EPOCH + time_ms * _MILLISECOND:%Y%m%dT%H%M%S}.{time_ms % 1000:03}Z"


def _parse_stamp(stamp: str) -> int:
    return (datetime.fromisoformat(stamp) - _EPOCH) // _MILLISECOND


class ChainSummary(msgspec.Struct, frozen=True, kw_only=True):
    """One chain."""

    name: str
    cluster_id: str
    first_time: str
    last_time: str
    age_ms: int  # of its newest file; negative if the follower's clock was ahead of this one
    revision: int
    files: int
    whole: bool  # no file is missing before the newest


class ListResult(Result, tag="zraft.backup.list/1", kw_only=True):
    """Chains, sorted by their ends. `ok`: each cluster has a fresh one, if that was asked."""

    destination: str
    chains: list[ChainSummary]


def list_chains(destination: Destination, max_age_ms: int | None = None) -> ListResult:
    """List a destination; for a check, only until each cluster has passed. Raises StorageError."""
    if max_age_ms is None:
        found, ok = chains_in(destination.paths()), True
    else:
        found, ok = _check(destination, max_age_ms)
    now_ms = time_after_now_ms()
    chains = [
        ChainSummary(
            name=chain.last.chain,
            cluster_id=chain.last.cluster_id,
            first_time=chain.files[0].as_of,
            last_time=chain.last.as_of,
            age_ms=now_ms - chain.last.as_of_ms,
            revision=chain.last.revision,
            files=len(chain.files),
            whole=chain.missing is None,
        )
        for chain in sorted(found, key=_end)
    ]
    return ListResult(ok=ok, destination=destination.name, chains=chains)


def _check(destination: Destination, max_age_ms: int) -> tuple[list[Chain], bool]:
    """Each cluster needs a fresh chain, or the copy of one would hide the end of another's."""
    found: list[Chain] = []
    fresh: set[str] = set()
    for name in sorted(filter(re.compile(_CHAIN).fullmatch, destination.chain_names()))[::-1]:
        if name.split("-")[1] not in fresh:
            for chain in chains_in(destination.paths(name)):
                found.append(chain)
                # A time far in the future would satisfy the check until it has come.
                age_ms = abs(time_after_now_ms() - chain.last.as_of_ms)
                if chain.missing is None and age_ms <= max_age_ms:
                    fresh.add(chain.last.cluster_id)
    return found, bool(found) and all(chain.last.cluster_id in fresh for chain in found)
