"""Three Raft cores elect a leader and commit a command, with no socket, disk or clock."""

from random import Random

from zraft.core.messages import Message
from zraft.core.model import Command, Configuration, Entries, HardState, Recovered, Settings
from zraft.core.raft import Raft
from zraft.protocol.entries import EntryCodec, decode_entry

cores = {}
for me in (1, 2, 3):
    disk = Recovered(HardState(), Configuration(voters=(1, 2, 3)), Entries(1, [], []))  # empty
    cores[me] = Raft(me, disk, settings=Settings(), codec=EntryCodec(), random=Random(me), now_ms=0)

network: list[Message] = []
for now_ms in range(0, 1000, 10):
    arrived, network = network, []  # each message takes 10 ms
    for message in arrived:
        cores[message.dst].step(message, now_ms=now_ms)
    for me, core in cores.items():
        core.on_timer(now_ms=now_ms, inbox_empty=True)
        if now_ms == 500:
            core.propose([Command(b"hello")], now_ms=now_ms)  # only the leader takes it
        while ready := core.ready():
            network += ready.messages
            # Here a real node writes ready.hard_state and ready.entries, and syncs.
            network += ready.messages_after_persist + ready.messages_after_replies
            core.advance(ready)
            if ready.committed:
                bodies = [decode_entry(payload).body for payload in ready.committed.payloads]
                print(f"{now_ms} ms: {core.role.value} n{me} applies", *bodies)
                core.on_applied(ready.committed.last_index)
