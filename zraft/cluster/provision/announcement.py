"""Telling the other hosts of this host's new key: step 2 of `rekey`.

A member refuses the old key as soon as its log has the change, committed or not. From then on this
host takes no part until it has restarted with the new key, and it may do that only when the change
can no longer be lost. So the change is sent only while enough of the others are in contact with the
leader to confirm it (`can_confirm_key`). The leader checks that, too.

One of them may fail just afterwards. The others then lack a quorum without this host, and wait for
it. It goes ahead if it is a quorum together with those that have the change: their logs are the
longest, so one of them leads next.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from zraft import clock
from zraft.advice import suggest
from zraft.cluster.connect.view import ASK_MS, POLL_MS
from zraft.cluster.control import Cluster
from zraft.cluster.health.conditions import Statuses, leader_status, members, unmet
from zraft.cluster.health.quorum import Electorate, in_contact
from zraft.cluster.members.leadership import NOT_LEADER
from zraft.errors import ControlError, MembershipRefused, Unavailable
from zraft.protocol.node import ChangeHostKey, ControlFailure, GetStatus, NodeStatus
from zraft.topology.keys import KeyPair, can_confirm_key
from zraft.transport.control import ControlSockets, error_of
from zraft.transport.deadlines import Deadline

MISSING_TIMEOUT_MS = 5_000  # how long missing members are waited for: a restart is faster


class Announcement:
    """Puts a new key of this host into the log."""

    def __init__(
        self,
        cluster: Cluster,
        keys: KeyPair,
        begin: Callable[[list[str]], None],
        *,
        is_resumed: bool,
    ) -> None:
        """`begin` is called once, with warnings, before anything is changed."""
        self._cluster = cluster
        self._keys = keys
        self._begin = begin
        self._has_begun = False
        self._is_resumed = is_resumed
        self._local = {member.name for member in cluster.file.members}
        self._may_be_known = False  # another member may have the change
        self._missing_since_ms: int | None = None

    def wait(self, deadline: Deadline) -> None:
        """Wait until this host may restart with the new key.

        Raises:
            ControlError: no other host has a voter.
            MembershipRefused: too few of the others are up, or the leader refuses it.
            Unavailable: not in time.
        """
        with ControlSockets(keys=self._keys) as sockets:
            while True:
                aware = self._ask_with_new_key(sockets)
                statuses = self._ask_with_old_key()
                if aware and self._is_confirmed(aware, statuses):
                    return
                self._may_be_known |= bool(aware)
                why = self._advance(statuses, deadline)
                if deadline.over:
                    raise Unavailable(
                        f"the others do not know the new key after {deadline.timeout_ms} ms",
                        why=why,
                        try_=(
                            suggest("cluster status"),
                            "the same command again: it resumes the change",
                        ),
                    )
                clock.pause(POLL_MS)

    def _ask_with_new_key(self, sockets: ControlSockets) -> dict[str, NodeStatus]:
        """Return the statuses of the members that have the change: only they accept the key."""
        if not self._is_resumed and not self._may_be_known:
            return {}
        file = self._cluster.reload()
        endpoints = {member.name: file.endpoint(member.name, "ctl") for member in file.elsewhere}
        answers = sockets.ask_nodes(endpoints, GetStatus(), ASK_MS)
        return {name: one for name, one in answers.items() if isinstance(one, NodeStatus)}

    def _ask_with_old_key(self) -> Statuses:
        answers = self._cluster.ask_all(self._cluster.reload().names, GetStatus())
        return {name: one if isinstance(one, NodeStatus) else None for name, one in answers.items()}

    def _is_confirmed(self, aware: Mapping[str, NodeStatus], statuses: Statuses) -> bool:
        newest = max(aware.values(), key=lambda status: (status.term, status.config_index))
        voters = {*newest.voters}
        if can_confirm_key(aware, voters - self._local, members(newest, {}) - self._local):
            return True
        unaware = {name for name, status in statuses.items() if status} - self._local - {*aware}
        return not unaware and Electorate.of(newest).is_quorum({*aware, *self._local})

    def _advance(self, statuses: Statuses, deadline: Deadline) -> str:
        """Take the next step that is safe; return why the change is not done yet."""
        leader = leader_status(statuses)
        if leader is None:
            pending = "too few of them have confirmed it"
            return pending if self._may_be_known else unmet("leader", statuses)
        voters = {*leader.voters} - self._local
        if not voters:
            raise ControlError(
                "all voters are on this machine",
                why="the others could not confirm its new key",
                try_="let another host join first: " + suggest("cluster invite"),
            )
        others = members(leader, statuses) - self._local
        up = in_contact(leader, statuses) & others
        if not up & voters or not can_confirm_key(up, voters, others):
            return self._wait_for_missing(sorted(voters - up), deadline)
        self._missing_since_ms = None
        if not self._has_begun:
            self._has_begun = True
            # The leader takes the key only after a joint change, so outgoing voters do not count.
            pauses = not Electorate(leader.voters).is_quorum(up)
            self._begin(["writes stop until this machine's nodes have restarted"] if pauses else [])
        if leader.name in self._local:
            self._cluster.transfer_leadership(min(up & voters))
            return f"{leader.name} has handed over"
        return self._send(leader)

    def _wait_for_missing(self, missing: list[str], deadline: Deadline) -> str:
        """Return why the change has to wait; raise MembershipRefused once that has lasted."""
        why = f"the others must confirm the new key, and the leader lacks {', '.join(missing)}"
        if self._missing_since_ms is None:
            self._missing_since_ms = deadline.elapsed_ms
        lasts = deadline.over or deadline.elapsed_ms - self._missing_since_ms >= MISSING_TIMEOUT_MS
        if lasts and not self._may_be_known:
            raise MembershipRefused(
                "without this machine there would be no quorum; nothing was changed",
                why=why,
                try_=(
                    suggest("node start", ",".join(missing))
                    + "    or "
                    + suggest("cluster up")
                    + " there",
                    suggest("node remove", missing[0], note="if it will not return"),
                ),
            )
        return why

    def _send(self, leader: NodeStatus) -> str:
        request = ChangeHostKey(old=self._cluster.file.key, new=self._keys.public.hex())
        reply = self._cluster.ask_all([leader.name], request)[leader.name]
        if not isinstance(reply, ControlFailure):  # accepted, or the reply was lost
            self._may_be_known = True
            return "the change is in progress"
        # A leader that has taken the change refuses the old key, in which this request was sent.
        if reply.code != NOT_LEADER and not reply.passes and not self._may_be_known:
            raise error_of(reply)
        return reply.message
