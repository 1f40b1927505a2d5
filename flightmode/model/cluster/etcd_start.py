"""Decides how an etcd member starts.  Pure.

A member that has lost a part of its log has forgotten its votes, and the writes that it confirmed.
Under its old ID it could help to elect a leader that lacks them.  So it returns as a new member,
which only a majority of the others can allow.

A disk that loses writes can roll back the log and the database file together.  The data then looks whole,
and etcd exits with "tocommit ... is out of range".  So a member that keeps exiting is replaced too.
"""

from enum import Enum, auto
from typing import Final

GUARD_DIR: Final = "/var/lib/flightmode-etcd-guard"
"""It is outside etcd's directory, so that it outlives the loss of that."""
STARTS: Final = "starts"
"""The file in the unit's runtime directory with the times of the starts since the last boot, stop or kill."""
ENDPOINTS_VARIABLE: Final = "FLIGHTMODE_ETCD_ENDPOINTS"
MEMBER_VARIABLE: Final = "FLIGHTMODE_ETCD_MEMBER"
"""The ID of the member for which `node replace` has prepared this machine."""


class EtcdData(Enum):
    """What the member's disk has."""

    WHOLE = auto()
    NONE = auto()
    """No data, and no sign that this machine has ever been a member."""
    FORGOT = auto()
    CRASHES = auto()
    """The log looks whole, but etcd keeps exiting, and not for its ports, its certificate or a full disk."""


class EtcdSeat(Enum):
    """What a majority of the others knows about this machine's address."""

    UNKNOWN = auto()
    ABSENT = auto()
    FOUNDER = auto()
    """A voter that has never served."""
    ANNOUNCED = auto()
    """As INVITED, but `node replace` has not prepared this machine for it.  The guard may have added it."""
    INVITED = auto()
    """A learner that has never served.  A learner has cast no vote."""
    TAKEN = auto()
    WITHDRAWN = auto()
    """`node replace` has given the seat to another machine, or has yet to clear this one's data.  A learner that
    joined now would lose its log, and still get its vote: etcd promotes by the last position that it has heard."""


class EtcdStartStep(Enum):
    """What to do next."""

    START = auto()
    WAIT = auto()
    REMOVE = auto()
    ADD = auto()
    JOIN = auto()


def choose_start_step(data: EtcdData, seat: EtcdSeat, *, is_rejoining: bool) -> EtcdStartStep:
    """`is_rejoining`: this machine has removed its own member.  One that an operator has removed stays out."""
    if data is EtcdData.WHOLE or (data, seat) == (EtcdData.NONE, EtcdSeat.FOUNDER):
        return EtcdStartStep.START
    if seat is EtcdSeat.WITHDRAWN and data is EtcdData.NONE:
        return EtcdStartStep.WAIT
    if seat is EtcdSeat.INVITED or (seat is EtcdSeat.ANNOUNCED and (is_rejoining or data is EtcdData.NONE)):
        # The leader may expect a learner that has crashed to have entries.
        return EtcdStartStep.REMOVE if is_rejoining and data is EtcdData.CRASHES else EtcdStartStep.JOIN
    if seat in (EtcdSeat.TAKEN, EtcdSeat.FOUNDER):
        return EtcdStartStep.REMOVE
    if seat is EtcdSeat.ABSENT and is_rejoining:
        return EtcdStartStep.ADD
    return EtcdStartStep.WAIT if data is EtcdData.FORGOT else EtcdStartStep.START
