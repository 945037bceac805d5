"""Planted bugs in the renewals that a leader answers before it has applied them.

`zraft.testing.planted_bugs.catalog` names them.
"""

from __future__ import annotations

from collections.abc import Iterable

from zraft.node.server.user_code.early_renewals import EarlyRenewals

_renew = EarlyRenewals._renew


def doubt_nothing(self: EarlyRenewals, leases: Iterable[int], index: int) -> None:
    """Judge a lease by the applied state, whatever the entries in between do to it."""


def renew_at_any_time(
    self: EarlyRenewals, leases: Iterable[int], _log_time_ms: int
) -> dict[int, int]:
    """Take every lease in the table for alive, because no entry has removed it yet."""
    return _renew(self, leases, 0)
