"""Decides which machine may run a singleton.  `model/app/worker_lease.py` has the times.

The holder counts its lease from when it sent a renewal.  The others count from when they saw that renewal, which is
later.  So no two clocks are compared.  A restore or a forced failover can bring back an old row.  So an expired token
is never used again, and after a change of server, or with a missing row, every machine waits the whole `TAKE_OVER_S`.
"""

from dataclasses import replace
from enum import StrEnum
from typing import Final

from flightmode.model.app.worker_lease import LEASE_S, ROUND_S, TAKE_OVER_S, LeaseMemory, LeaseRow

_ALIVE_S: Final = 3 * ROUND_S
_UNREACHABLE_S: Final = 30.0


class WorkerLeaseHolder(StrEnum):
    """The lease's holder, as a waiting machine sees it.  `machines/health_check.py` depends on these values."""

    ELSEWHERE = "elsewhere"
    NOBODY = "nobody"
    UNKNOWN = "unknown"


def has_token(memory: LeaseMemory, now_s: float) -> bool:
    """Whether this machine has a token that it may renew."""
    return bool(memory.token) and now_s < memory.token_ends_s


def record_lease_row(memory: LeaseMemory, row: LeaseRow, received_s: float) -> LeaseMemory:
    """Remember the row as it was read.  Any change restarts the wait for a takeover."""
    if row == memory.row:
        return replace(memory, answered_s=received_s)
    before = memory.row
    was_renewed = before is not None and before.server == row.server
    return LeaseMemory(received_s, row=row, row_since_s=received_s, was_renewed=was_renewed)


def may_claim(memory: LeaseMemory, now_s: float) -> bool:
    """Whether the row's holder has certainly stopped its worker, if the row is still the same."""
    return memory.row is not None and now_s - memory.row_since_s >= TAKE_OVER_S


def record_claim(memory: LeaseMemory, token: str, sent_s: float) -> LeaseMemory:
    """Remember a claim before it is sent.  The worker may run only after a renewal."""
    return replace(memory, token=token, token_ends_s=sent_s + LEASE_S, permission_ends_s=0.0)


def record_renewal(memory: LeaseMemory, sent_s: float, *, is_ours: bool) -> LeaseMemory:
    """Remember the database's answer to a renewal."""
    if not is_ours:
        return LeaseMemory(sent_s)
    return LeaseMemory(sent_s, memory.token, sent_s + LEASE_S, sent_s + LEASE_S)


def find_holder(memory: LeaseMemory, now_s: float) -> WorkerLeaseHolder:
    """Say whether another machine runs the worker."""
    if now_s - memory.answered_s > _UNREACHABLE_S:
        return WorkerLeaseHolder.UNKNOWN
    is_alive = memory.was_renewed and now_s - memory.row_since_s < _ALIVE_S
    return WorkerLeaseHolder.ELSEWHERE if is_alive else WorkerLeaseHolder.NOBODY
