"""One outgoing lane: a DEALER that only sends, to one peer's ROUTER, and is replaced when it fails.

The lane owns the socket, its monitor, and its frame sequence. It reads from the DEALER only just
before replacing it (`pending_replies`), and never queues: with IMMEDIATE, a send fails immediately
if there is no connection.

Sockets are replaced because libzmq permanently stops reconnecting after a protocol error (say,
another program held the endpoint for a moment), and because a connection may be half-open. Neither
can be observed directly, so the lane relies on `heard`, the highest seq that the peer has
acknowledged. A socket is replaced if a frame sent a second ago is still unacknowledged, or if there
was no handshake for a second; at most once per second at first, backing off to every ten. Silence
alone is not a failure, because followers do not talk to each other. A node that received a frame
and then sent nothing for half a second sends an explicit acknowledgement, which is not acknowledged
in turn: followers fall silent after an election, and slow configurations have seconds between
heartbeats.

On a slow link, a frame or its acknowledgement may wait behind a large frame for longer. The second
then counts from when bytes last flowed (`zraft.transport.inflow`). It may also wait in a router,
behind the bytes of other connections. So the queueing delay that TCP has measured is added.
So is the time by which the election timeout has grown, because a peer that syncs does not answer.

Socket options: a restarted peer is reached within tens of milliseconds (RECONNECT_IVL 25, no
back-off); nothing sent to a dead process reaches its successor (IMMEDIATE); and there are no
routing ids and no ZeroMQ heartbeats, because either can permanently lose a restarted peer or abort
the process.
"""

import struct
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

import zmq

from zraft.core.model import MemberId
from zraft.faults import crashpoints
from zraft.topology.keys import KeyPair, pair_of
from zraft.transport.bind import HANDSHAKE_MS
from zraft.transport.poller import Poller, send_part
from zraft.transport.tcp import connect
from zraft.transport.traffic import traffic

MIN_BACKOFF_MS: Final = 1000
MAX_BACKOFF_MS: Final = 10_000
ACK_TIMEOUT_MS: Final = 1000
"""A lane is suspect if an acknowledgement or handshake takes longer than this."""
ACK_DELAY_MS: Final = 500
"""The delay before an explicit acknowledgement, unless another frame carries it."""
MAX_QUEUE_MS: Final = 4000
"""The most that a congested link adds to `ACK_TIMEOUT_MS`."""

MAX_INBOUND_FRAMES: Final = 16  # on a socket where nearly nothing should arrive
MAX_INBOUND_FRAME_BYTES: Final = 64 << 10
_EVENTS: Final = zmq.EVENT_CONNECTED | zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_DISCONNECTED
_NOBLOCK: Final = int(zmq.NOBLOCK)
_MONITOR_HEAD: Final = struct.Struct("=HI")  # of a monitor's first frame: event, value


class LaneOptions(NamedTuple):
    """The settings of one kind of lane; the last three are ZeroMQ options."""

    name: str  # part of the monitor's address
    acknowledged: bool  # the peer's frames acknowledge this lane's
    high_water: int  # frames that a socket holds
    reconnect_ms: int
    reconnect_max_ms: int  # 0: no back-off


PEER_LANE: Final = LaneOptions(
    "lane", acknowledged=True, high_water=1000, reconnect_ms=25, reconnect_max_ms=0
)
BULK_LANE: Final = LaneOptions(
    "bulk", acknowledged=False, high_water=16, reconnect_ms=100, reconnect_max_ms=1000
)


class OutgoingLane:
    """The lane to one peer. `connected`: the handshake is done and the connection has not ended.

    `epoch` counts the sockets of this process's lane, `seq` its frames; seq continues across
    epochs. Times are milliseconds of the loop's clock.
    """

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        poller: Poller,
        *,
        me: MemberId,
        peer: MemberId,
        endpoint: str,
        incarnation: int,
        now_ms: int,
        options: LaneOptions = PEER_LANE,
        epoch: int = 1,
        keys: KeyPair | None = None,
    ) -> None:
        """Start connecting.

        Args:
            poller: gets the monitor of each socket.
            epoch: of the first socket, above that of any lane before this.
            keys: of this host, for a tcp endpoint.
        """
        self.peer = peer
        self.endpoint = endpoint
        self.epoch = epoch - 1
        self.seq = incarnation << 32
        self.connected = False
        self.backoff_ms = MIN_BACKOFF_MS
        self.excused_ms = 0
        """When large frames last arrived from the peer, ahead of its acknowledgements."""
        self.extra_timeout_ms = 0
        """What slow disks and distant peers add to `ACK_TIMEOUT_MS`."""
        self._context = context
        self._poller = poller
        self._options = options
        self._keys = keys
        self._presenting: list[zmq.Socket[bytes]] = []
        self._monitor_name = f"inproc://{options.name}.{me:x}.{peer:x}.{incarnation}"
        self._sent_seq = 0  # the last sent frame that needs an acknowledgement
        self._unacked_seq = 0  # the frame whose acknowledgement is awaited, or 0
        self._unacked_since_ms = 0
        self._ack_pending_since_ms: int | None = None  # received, and nothing sent since
        self._fd = -1  # libzmq's, while connected
        self._queue_ms = 0  # added to the wait for that frame
        self._changed_ms = now_ms
        self._opened_ms = now_ms
        self._open(now_ms)

    def _open(self, now_ms: int) -> None:
        self.epoch += 1
        self.connected = False
        self._unacked_seq = 0
        self._opened_ms = self._changed_ms = now_ms
        self.socket = self._make_dealer()
        address = f"{self._monitor_name}.{self.epoch}"
        self.socket.monitor(address, _EVENTS)
        self.monitor = self._context.socket(zmq.PAIR)
        self.monitor.set(zmq.LINGER, 0)
        self.monitor.set(zmq.RCVHWM, 0)  # unread while a node loads; if full, it blocks libzmq
        self.monitor.connect(address)
        self._poller.register(self.monitor, zmq.POLLIN)
        connect(self.socket, self.endpoint, self._keys)

    def _make_dealer(self) -> zmq.Socket[bytes]:
        dealer = self._context.socket(zmq.DEALER)
        dealer.set(zmq.LINGER, 0)
        dealer.set(zmq.IMMEDIATE, 1)
        dealer.set(zmq.SNDHWM, self._options.high_water)
        dealer.set(zmq.RCVHWM, MAX_INBOUND_FRAMES)
        dealer.set(zmq.RECONNECT_IVL, self._options.reconnect_ms)
        dealer.set(zmq.RECONNECT_IVL_MAX, self._options.reconnect_max_ms)
        dealer.set(zmq.HANDSHAKE_IVL, HANDSHAKE_MS)
        dealer.set(zmq.MAXMSGSIZE, MAX_INBOUND_FRAME_BYTES)
        return dealer

    def present(self, tokens: Iterable[bytes]) -> None:
        """Also connect with each of these secret keys, until this socket connects or is closed.

        Nothing is ever sent there: the handshake alone shows the key to the peer's gate.
        """
        if not self._presenting:
            for secret in tokens:
                self._presenting.append(self._make_dealer())
                connect(self._presenting[-1], self.endpoint, pair_of(secret))

    def _stop_presenting(self) -> None:
        while self._presenting:
            self._presenting.pop().close(0)

    def send(self, frame: bytes, now_ms: int, awaited_seq: int) -> bool:
        """Hand a frame to the socket; False if it cannot take it now. Never blocks or raises.

        `awaited_seq` is the frame's seq if the peer is expected to acknowledge it, else 0.
        """
        try:
            send_part(self.socket, frame, _NOBLOCK)
        except zmq.ZMQError:  # no connection, a full pipe, or a context that is being ended
            return False
        if crashpoints.armed:
            crashpoints.reach("send.one")
        self._ack_pending_since_ms = None
        if awaited_seq:
            self._note_sent(awaited_seq, now_ms)
        return True

    def _note_sent(self, seq: int, now_ms: int) -> None:
        self._sent_seq = seq
        if not self._unacked_seq:
            self._unacked_seq, self._queue_ms = seq, 0
            self._unacked_since_ms = now_ms

    def schedule_ack(self, now_ms: int) -> None:
        """Record that a frame arrived from the peer and must be acknowledged soon."""
        if self._ack_pending_since_ms is None:
            self._ack_pending_since_ms = now_ms

    def postpone_ack(self, now_ms: int) -> None:
        """Postpone an acknowledgement that could not be sent."""
        self._ack_pending_since_ms = now_ms

    def ack_deadline_ms(self) -> int | None:
        """Return when an explicit acknowledgement is due; None if none is needed."""
        if self._ack_pending_since_ms is None or not self.connected:
            return None
        return self._ack_pending_since_ms + ACK_DELAY_MS

    def on_ack(self, heard: int, now_ms: int) -> None:
        """Note that the peer received frame `heard`; if this socket sent it, the lane works."""
        if not self._unacked_seq or not self._unacked_seq <= heard <= self.seq:
            return
        self.backoff_ms = MIN_BACKOFF_MS
        self._unacked_seq = 0 if heard >= self._sent_seq else heard + 1
        self._unacked_since_ms, self._queue_ms = now_ms, 0

    def measure_queue(self) -> None:
        """Allow the awaited frame the time that this connection's packets now spend in queues.

        Read the monitor afterwards. If the descriptor was another connection's by now, the monitor
        has the end of this one, which voids the result.
        """
        found = traffic(self._fd) if self.connected and self._keys is not None else None
        if found is not None:
            self._queue_ms = min(found.queue_ms, MAX_QUEUE_MS)

    def on_arriving(self, epoch: int, now_ms: int) -> bool:
        """Note that the peer is receiving a frame of socket `epoch`; return whether that is us."""
        if epoch == self.epoch:
            self._unacked_since_ms = now_ms
        return epoch == self.epoch

    def on_peer_started(self) -> None:
        """Reset the back-off, because the peer has restarted."""
        self.backoff_ms = MIN_BACKOFF_MS

    def read_monitor(self, now_ms: int) -> list[bool]:
        """Drain the monitor; return the changes of `connected`, in order."""
        changes: list[bool] = []
        while True:
            try:
                parts = self.monitor.recv_multipart(zmq.NOBLOCK)
            except zmq.ZMQError:
                return changes
            event, value = _MONITOR_HEAD.unpack(parts[0])
            if event == zmq.EVENT_CONNECTED:
                self._fd = value
                continue
            connected = event == zmq.EVENT_HANDSHAKE_SUCCEEDED
            if connected == self.connected:
                continue  # a foreign program closed the connection before the handshake
            self.connected = connected
            self._stop_presenting()
            self._unacked_seq = 0  # frames in flight are lost with their connection
            self._changed_ms = now_ms
            changes.append(connected)

    def renewal_deadline_ms(self) -> int | None:
        """Return when to replace the socket if nothing changes; None for never."""
        if not self.connected:
            suspected_ms = self._changed_ms + ACK_TIMEOUT_MS
        elif self._unacked_seq:
            since_ms = max(self._unacked_since_ms, self.excused_ms)
            suspected_ms = since_ms + ACK_TIMEOUT_MS + self._queue_ms
        else:
            return None
        suspected_ms += self.extra_timeout_ms
        allowed_ms = self._opened_ms + self.backoff_ms
        return suspected_ms if suspected_ms > allowed_ms else allowed_ms

    def pending_replies(self) -> Iterator[bytes]:
        """Yield the frames received on this DEALER: none, unless the peer rejects this process.

        A copied node is rejected this way, because its member's address leads to the original
        process: see `Rejections.reject_copy`.
        """
        for _ in range(MAX_INBOUND_FRAMES):
            try:
                yield self.socket.recv(zmq.NOBLOCK)
            except zmq.ZMQError:
                return

    def reopen(self, now_ms: int) -> str:
        """Replace the socket and connect; return why: "no_handshake" or "unheard".

        If the old socket served for longer than twice its back-off, the back-off starts over.
        """
        reason = "unheard" if self.connected else "no_handshake"
        if now_ms - self._opened_ms > 2 * self.backoff_ms:
            self.backoff_ms = MIN_BACKOFF_MS
        self.backoff_ms = min(2 * self.backoff_ms, MAX_BACKOFF_MS)
        self.close()
        self._open(now_ms)
        return reason

    def close(self) -> None:
        """Close socket and monitor; what was not sent is lost."""
        if not self.socket.closed:
            self.socket.monitor(None, 0)
        self._stop_presenting()
        self._poller.close(self.monitor)
        self.socket.close(0)
