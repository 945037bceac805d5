"""The standard service grpc.health.v1.Health: Check and Watch.

As in etcd, the server as a whole (the empty name) also serves without a leader, because a probe
that restarted it would not help. A load balancer asks for `readiness`.
"""

from contextlib import suppress
from typing import NoReturn

from zraft.etcd.rpc.call import Call, Stream
from zraft.etcd.rpc.errors import Code, RpcError
from zraft.etcd.rpc.messages import Message, ServingStatus, pb
from zraft.etcd.store.monitor import NodeMonitor

UNKNOWN_SERVICE = Code.NOT_FOUND, 'unknown service: ask for "", "liveness" or "readiness"'


class HealthService:
    """Whether the gateway's own node answers, and whether it knows a leader."""

    def __init__(self, monitor: NodeMonitor) -> None:
        self._monitor = monitor

    async def check(self, _call: Call, request: Message) -> Message:
        """Return the status of a service."""
        await self._ask_node()
        status = self._status_of(request.service)
        if status is ServingStatus.SERVICE_UNKNOWN:
            raise RpcError(*UNKNOWN_SERVICE)
        return pb.HealthCheckResponse(status=status)

    async def watch(self, _call: Call, stream: Stream) -> NoReturn:
        """Send the status of a service, and then each change. Waiting costs the node nothing."""
        if (request := await stream.receive()) is None:
            raise RpcError(Code.INTERNAL, "grpc: the call has no request")
        await self._ask_node()
        sent = None
        while True:
            changed = self._monitor.health_changed
            if (status := self._status_of(request.service)) is not sent:
                stream.send(pb.HealthCheckResponse(status=status))
                sent = status
                await stream.drain()
            await changed.wait()

    async def _ask_node(self) -> None:
        with suppress(RpcError):  # the monitor has noted it
            await self._monitor.status()

    def _status_of(self, service: str) -> ServingStatus:
        answers, knows_leader = self._monitor.health
        serves = {"": answers, "liveness": answers, "readiness": knows_leader}.get(service)
        if serves is None:
            return ServingStatus.SERVICE_UNKNOWN
        return ServingStatus.SERVING if serves else ServingStatus.NOT_SERVING
