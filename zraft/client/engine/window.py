"""The window of a session: writes beyond it wait in the client, in order, without a request id.

A node refuses more than `limits.max_session_requests`. Sending a larger burst again and again would
cost time that grows with its square.

A default timeout restarts whenever an earlier write of the session gets its result, so a burst of
any size fails only in an outage. A timeout that the caller has given is never extended.
"""

from zraft.client.engine.pending import Pending
from zraft.client.engine.transfers import IDLE_MS
from zraft.protocol.request_ids import NO_WRITE_ID

MAX_SENT_WRITES = 3_000  # below the nodes' default of 4,000, which also counts second attempts


def restart_timeout(write: Pending) -> None:
    """Extend the default timeout of a write that waits behind others which make progress."""
    session = write.session
    if session is None or not write.has_default_timeout:
        return
    # The results of later writes prove nothing: they pass one that a deploy holds.
    if write.name == NO_WRITE_ID or session.last_result < write.name:
        write.deadline_ms = max(write.deadline_ms, session.last_result_ms + IDLE_MS)
