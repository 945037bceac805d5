"""A blocking gRPC client without threads, which reads only when a test tells it to."""

import re
import socket
from collections import defaultdict, deque
from urllib.parse import unquote

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection

from zraft.etcd.rpc.messages import pb

TIMEOUT_S = 60
METHODS = {
    "RangeRequest": ("etcdserverpb.KV/Range", pb.RangeResponse),
    "PutRequest": ("etcdserverpb.KV/Put", pb.PutResponse),
    "DeleteRangeRequest": ("etcdserverpb.KV/DeleteRange", pb.DeleteRangeResponse),
    "TxnRequest": ("etcdserverpb.KV/Txn", pb.TxnResponse),
    "CompactionRequest": ("etcdserverpb.KV/Compact", pb.CompactionResponse),
    "LeaseGrantRequest": ("etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantResponse),
    "LeaseRevokeRequest": ("etcdserverpb.Lease/LeaseRevoke", pb.LeaseRevokeResponse),
    "LeaseKeepAliveRequest": ("etcdserverpb.Lease/LeaseKeepAlive", pb.LeaseKeepAliveResponse),
    "LeaseTimeToLiveRequest": ("etcdserverpb.Lease/LeaseTimeToLive", pb.LeaseTimeToLiveResponse),
    "LeaseLeasesRequest": ("etcdserverpb.Lease/LeaseLeases", pb.LeaseLeasesResponse),
    "MemberListRequest": ("etcdserverpb.Cluster/MemberList", pb.MemberListResponse),
    "StatusRequest": ("etcdserverpb.Maintenance/Status", pb.StatusResponse),
    "AlarmRequest": ("etcdserverpb.Maintenance/Alarm", pb.AlarmResponse),
    "HashRequest": ("etcdserverpb.Maintenance/Hash", pb.HashResponse),
    "HashKVRequest": ("etcdserverpb.Maintenance/HashKV", pb.HashKVResponse),
    "SnapshotRequest": ("etcdserverpb.Maintenance/Snapshot", pb.SnapshotResponse),
    "MoveLeaderRequest": ("etcdserverpb.Maintenance/MoveLeader", pb.MoveLeaderResponse),
    "DefragmentRequest": ("etcdserverpb.Maintenance/Defragment", pb.DefragmentResponse),
    "AuthenticateRequest": ("etcdserverpb.Auth/Authenticate", pb.AuthenticateResponse),
    "HealthCheckRequest": ("grpc.health.v1.Health/Check", pb.HealthCheckResponse),
    "LockRequest": ("v3lockpb.Lock/Lock", pb.LockResponse),
    "UnlockRequest": ("v3lockpb.Lock/Unlock", pb.UnlockResponse),
    "CampaignRequest": ("v3electionpb.Election/Campaign", pb.CampaignResponse),
    "ProclaimRequest": ("v3electionpb.Election/Proclaim", pb.ProclaimResponse),
    "LeaderRequest": ("v3electionpb.Election/Leader", pb.LeaderResponse),
    "ResignRequest": ("v3electionpb.Election/Resign", pb.ResignResponse),
}
METHODS |= {
    f"{name}Request": (
        f"etcdserverpb.Auth/{re.sub('Auth(?=User|Role)', '', name)}",
        getattr(pb, f"{name}Response", pb.AuthEnableResponse),
    )
    for name in re.findall(r"(Auth[A-Z]\w+)Request", " ".join(vars(pb)))
}


class StatusError(Exception):
    """A call ended with a status other than OK: `args` are its code and text."""


class GrpcClient:
    def __init__(self, url, *, tls=None):
        self._authority = url.partition("://")[2]
        host, _, port = self._authority.rpartition(":")
        self.socket = socket.create_connection((host, int(port)), timeout=TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_hostname=host)
        self.h2 = H2Connection(H2Configuration(client_side=True))
        self.h2.initiate_connection()
        self.h2.increment_flow_control_window(1 << 30)  # so that only streams' windows fill up
        self.events = defaultdict(deque)
        self.metadata = {}  # of every call

    def __enter__(self):
        """Send the preface: a gateway closes a connection that is silent for `handshake_ms`."""
        try:
            self.flush()
        except OSError:
            self.socket.close()
            raise
        return self

    def __exit__(self, *_):
        self.socket.close()

    def call(self, request, **metadata):
        """Return the response to a request, whose type says which method it is for."""
        return self.begin(request, **metadata).result()

    def begin(self, request, **metadata):
        method, response_type = METHODS[request.DESCRIPTOR.name]
        stream = self.open(f"/{method}", response_type, **metadata)
        stream.send(request, is_last=True)
        return stream

    def watch(self, **metadata):
        return self.open("/etcdserverpb.Watch/Watch", pb.WatchResponse, **metadata)

    def open(self, path, response_type, **metadata):
        """Begin a call. Underscores in the names of metadata stand for hyphens."""
        stream_id = self.h2.get_next_available_stream_id()
        headers = {":method": "POST", ":scheme": "http", ":authority": self._authority}
        headers |= {":path": path, "content-type": "application/grpc", "te": "trailers"}
        headers |= self.metadata
        headers |= {name.replace("_", "-"): value for name, value in metadata.items()}
        self.h2.send_headers(stream_id, headers.items())
        return GrpcStream(self, stream_id, response_type)

    def flush(self):
        self.socket.sendall(self.h2.data_to_send())

    def read(self):
        """Read from the socket once."""
        self.flush()
        data = self.socket.recv(1 << 20)
        if not data:
            raise ConnectionResetError("the server closed the connection")
        for event in self.h2.receive_data(data):
            self.events[getattr(event, "stream_id", 0)].append(event)


class GrpcStream:
    def __init__(self, client, stream_id, response_type):
        self._client = client
        self._id = stream_id
        self._response_type = response_type
        self._buffer = bytearray()
        self._status = None

    def send(self, request, *, is_last=False):
        data = request.SerializeToString()
        self.send_bytes(len(data).to_bytes(5) + data, is_last=is_last)

    def send_bytes(self, data, *, is_last=False):
        h2, rest = self._client.h2, memoryview(data)
        while rest:
            if any(isinstance(e, events.StreamEnded) for e in self._client.events[self._id]):
                return  # it was refused early
            size = min(h2.local_flow_control_window(self._id), h2.max_outbound_frame_size)
            if size:
                h2.send_data(self._id, bytes(rest[:size]), is_last and size >= len(rest))
                rest = rest[size:]
            else:
                self._client.read()
        self._client.flush()

    def cancel(self):
        self._client.h2.reset_stream(self._id, error_code=8)
        self._client.flush()

    def result(self):
        response = self.receive()
        assert self.receive() is None
        return response

    def receive(self):
        """Return the next response; None or StatusError at the end of the call."""
        buffer = self._buffer
        while len(buffer) < (end := 5 + int.from_bytes(buffer[1:5])):
            if self._status is not None:
                if self._status[0]:
                    raise StatusError(*self._status)
                return None
            self._take_event()
        response = self._response_type.FromString(bytes(buffer[5:end]))
        del buffer[:end]
        return response

    def _take_event(self):
        waiting = self._client.events[self._id]
        while not waiting:
            self._client.read()
        event = waiting.popleft()
        if isinstance(event, events.DataReceived):
            self._buffer += event.data
            self._client.h2.acknowledge_received_data(event.flow_controlled_length, self._id)
        elif isinstance(event, events.ResponseReceived | events.TrailersReceived):
            headers = dict(event.headers)
            if b"grpc-status" in headers:
                text = unquote(headers.get(b"grpc-message", b""))
                self._status = int(headers[b"grpc-status"]), text
        elif isinstance(event, events.StreamReset):
            raise ConnectionResetError(f"the server reset the stream: {event.error_code}")
