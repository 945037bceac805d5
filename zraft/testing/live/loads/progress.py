"""Checks the progress of threads that share a client, which a history cannot show.

    requests   once the faults have ended, each repeatable request succeeds within `LIMIT_MS`
    leases     a lease is kept while its renewals are answered before the holder's count ends

Other threads make stale reads and calls with short timeouts. Slow commits are imitated by late
replies: disks or links that slow would leave a cluster with default timeouts without a leader.
"""

import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Literal

from zraft import clock
from zraft.client.recipes.keepalive import HeldLease
from zraft.client.sync.client import Client
from zraft.cluster.control import Cluster
from zraft.errors import SessionExpired, ZraftError

KEY = "progress"
LIMIT_MS = 20_000  # two of the client's longest waits for an attempt, and a slow commit
COMMIT_MS = (1_000, 3_000)
LONG_S = 86_400  # a timeout that outlasts the faults
SHORT_S = 0.3
PAUSE_S = 0.05
TTL_COMMITS = 4  # a lease needs more than two; the rest is for a busy machine


class ProgressCheck:
    """Runs its threads until `close`. `stalls` describes each violation of a rule."""

    def __init__(self, cluster: Cluster, client: Client) -> None:
        """Take over `client`, and start the calls."""
        self.stalls: list[str] = []
        self._cluster, self._client = cluster, client
        self._stopping = threading.Event()
        calls = {
            "read": lambda: client.kv.get(KEY, timeout=LONG_S),
            "idempotent write": lambda: client.idempotent().kv.put(KEY, "", timeout=LONG_S),
            "write in a session": lambda: client.once().kv.put(KEY, "", timeout=LONG_S),
        }
        self._succeeded = dict.fromkeys(calls, 0)
        self._threads = [
            *(threading.Thread(target=self._repeat, args=call) for call in calls.items()),
            *(
                threading.Thread(target=self._disturb, args=[level])
                for level in ("stale", "linearizable")
            ),
        ]
        for thread in self._threads:
            thread.daemon = True
            thread.start()

    def close(self) -> None:
        """End the calls, the threads and the client."""
        self._stopping.set()
        self._client.close()
        for thread in self._threads:
            thread.join()

    def check_requests(self, when: str) -> None:
        """Wait for two more successes of each kind: the first may have had its answer already."""
        for _ in range(2):
            before, end_ms = dict(self._succeeded), clock.now_ms() + LIMIT_MS
            while late := [kind for kind in before if self._succeeded[kind] == before[kind]]:
                if clock.now_ms() >= end_ms:
                    within = f"within {LIMIT_MS // 1000} s {when}"
                    self.stalls += [f"no {kind} succeeded {within}" for kind in late]
                    return
                self._stopping.wait(PAUSE_S)

    def check_paused(self, leader: str) -> None:
        """Check the requests while the leader hangs. The others must be a quorum."""
        self._cluster.act("pause", [leader])
        try:
            self.check_requests(f"while {leader} was paused")
        finally:
            self._cluster.act("resume", [leader])

    def check_slow_commits(self, commit_ms: int) -> None:
        """Check both rules while each write and renewal takes this long."""
        when, ttl_ms = f"while commits took {commit_ms} ms", TTL_COMMITS * commit_ms
        faults, lost, sent_ms = self._cluster.faults, threading.Event(), clock.now_ms()
        # Not `client.lease`: the answers to its polls would hide a fault of the renewals' timers.
        lease = self._client.idempotent().kv.grant(ttl_ms / 1000, timeout=LIMIT_MS / 1000).lease
        hold = HeldLease(lease, ttl_ms, sent_ms, lost)
        self._client.run_in_background(hold.renew)
        try:
            faults.late_reply(call="keepalive", delay_ms=commit_ms, times=0)
            faults.late_reply(KEY, delay_ms=commit_ms, times=0)
            end_ms = clock.now_ms() + ttl_ms
            self.check_requests(when)
            lost.wait(max(0, end_ms - clock.now_ms()) / 1000)
            if not hold.left_ms():
                self.stalls.append(f"a lease of {ttl_ms} ms was lost {when}")
        finally:
            faults.heal(kind="late-reply")
            hold.give_back()

    def _repeat(self, kind: str, call: Callable[[], object]) -> None:
        while not self._stopping.wait(PAUSE_S):
            try:
                with suppress(SessionExpired):  # a fault of a clock can end the session
                    call()
                    self._succeeded[kind] += 1
            except ZraftError as error:
                if not self._stopping.is_set():
                    self.stalls.append(f"the {kind} ended before its timeout: {error.what}")
                return

    def _disturb(self, level: Literal["stale", "linearizable"]) -> None:
        while not self._stopping.wait(PAUSE_S):
            with suppress(ZraftError):
                self._client.kv.get(KEY, consistency=level, timeout=SHORT_S)
