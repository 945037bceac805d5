"""`python -m scripts.benchmarks.gateway_bytecodes`: the gateway's bytecodes per call, by function.

It counts the gateway, zraft's client and the libraries below them, but not the event loop. Each
call has a client certificate and its own `grpc-timeout`, like those of Kubernetes.
"""

import asyncio
import sys
import tempfile
from collections import Counter
from contextlib import contextmanager

import pytest

from tests.etcd.port_bench import Peer, data_frames, open_port
from zraft import clock
from zraft.cluster.provision.etcd_credentials import certificate_key
from zraft.etcd.methods import Access
from zraft.etcd.rpc.messages import CompareTarget, pb

KEYS = [b"/registry/%02d" % number for number in range(64)]
VALUE = bytes(3_000)


def guarded_put(key, revision):
    return pb.TxnRequest(
        compare=[{"key": key, "target": CompareTarget.MOD, "mod_revision": revision}],
        success=[{"request_put": {"key": key, "value": VALUE}}],
        failure=[{"request_range": {"key": key}}],
    )


LOADS = {
    "put": [pb.PutRequest(key=key, value=VALUE) for key in KEYS],
    "get": [pb.RangeRequest(key=key) for key in KEYS],
    "guarded put": [guarded_put(key + b"new", 0) for key in KEYS],
    "listed key": [pb.RangeRequest(key=b"/registry/", range_end=b"/registry0")],
}
"""Each has one call, or one item, for each key."""


@contextmanager
def counting(counts):
    def on_event(frame, event, _):
        if event == "opcode":
            counts[frame.f_code] += 1

    def on_call(frame, *_):
        path, caller = frame.f_code.co_filename, frame.f_back
        is_ours = "/zraft/etcd/" in path or "/zraft/client/" in path
        if "/asyncio/" in path or not (is_ours or (caller and caller.f_trace)):
            return None
        frame.f_trace, frame.f_trace_lines, frame.f_trace_opcodes = on_event, False, True
        return on_event

    before = sys.gettrace()
    sys._getframe().f_trace_opcodes = True  # Python looks at this when tracing begins
    sys.settrace(on_call)
    try:
        yield
    finally:
        sys.settrace(before)


async def _count(load, directory, has_shortcut):
    access, counts = {certificate_key(b"kube"): Access.WRITE}, Counter()
    async with open_port(directory, access=access, has_shortcut=has_shortcut) as port:
        peer = Peer(port)
        peer.connection.certificate = b"kube"
        for stream_id in [*map(peer.begin, LOADS["put"])]:
            await peer.result(stream_id)
        calls = [peer.prepare(one, grpc_timeout=f"{59_999_999 - n}u") for n, one in enumerate(load)]
        data = b"".join(head + data_frames(stream_id, body) for stream_id, head, body in calls)
        with counting(counts):
            peer.send(data)
            for stream_id, _, _ in calls:
                await peer.result(stream_id)
        assert port.handled() == {"OK": len(KEYS) + len(load)}
    return Counter({code: count / len(KEYS) for code, count in counts.items()})


def count(name, *, has_shortcut=True):
    """Return the bytecodes of a load for each key, by code object. No timer comes due meanwhile."""
    with tempfile.TemporaryDirectory() as directory, pytest.MonkeyPatch.context() as patch:
        patch.setattr(clock, "now_ms", lambda: 1_000)
        return asyncio.run(_count(LOADS[name], directory, has_shortcut))


def main():
    for name in LOADS:
        counts, in_task = count(name), count(name, has_shortcut=False).total()
        sys.stdout.write(f"{name}: {counts.total():.0f}; without the fast path {in_task:.0f}\n")
        for code, bytecodes in counts.most_common(25):
            sys.stdout.write(f"{bytecodes:8.0f}  {code.co_qualname}\n")


if __name__ == "__main__":
    main()
