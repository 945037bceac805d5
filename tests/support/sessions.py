"""A replica of the store that takes clients' writes, as a leader would propose them."""

from zraft.core.model import Command, EntryType
from zraft.machine.kv.store import KV
from zraft.machine.levels import NEWEST, encode_level
from zraft.machine.replica import Replica
from zraft.machine.session_ops import SessionLimits
from zraft.node.server.requests.tickets import tickets_of
from zraft.node.server.writes.proposals import commands_of
from zraft.protocol.client import Reply
from zraft.protocol.entries import EntryCodec


class ReplicaOfRequests:
    def __init__(self, level=NEWEST.number):
        self.replica = Replica(KV())
        self.apply(Command(encode_level(level), EntryType.LEVEL))

    def apply(self, command):
        payload = EntryCodec().encode(command, term=1, log_time_ms=0)
        return self.replica.apply(self.replica.applied.index + 1, payload)

    def answer(self, request, member=1):
        (ticket,) = tickets_of(b"client", [request], 0)
        (command,) = commands_of(ticket, SessionLimits())
        _, term, code, result, index = self.apply(command)
        return Reply(request.request_id, code, member, term, index, member, result)
