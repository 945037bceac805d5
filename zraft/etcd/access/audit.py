"""Reports the refusals that a gateway decides itself. Those of a node are in the node's log."""

from zraft import clock
from zraft.events.spec import EventReporter
from zraft.events.throttle import Throttle


class GatewayAudit:
    """Writes `etcd.refused`, within the limits of a `Throttle`."""

    def __init__(self, node: str, report: EventReporter) -> None:
        self._node = node
        self._report = report
        self._throttle = Throttle()

    def on_refusal(self, user: str, operation: str, missing: str) -> None:
        """Report a refusal. The arguments must hold no password, token or value."""
        if (skipped := self._throttle.admit(user, clock.now_ms())) is not None:
            self._report(
                "etcd.refused",
                name=self._node,
                user=user,
                operation=operation,
                missing=missing,
                skipped=skipped,
            )
