"""Draws one lasting fault for a healthy cluster, with the time for which it may stop writes.

docs/guarantees.md has a time for each kind of fault.  Most schedules have many faults at once,
which says nothing about any single one.  So some runs end with just one.  Some of those begin in a
pause, or after an operator's action.
"""

from collections.abc import Callable
from random import Random

from flightmode.model.cluster.policy import Policy
from simulator.fault import Fault
from simulator.history import Extended, History, StateChanged
from simulator.processes import ANYBODY, NOBODY, NOWHERE

LASTS_S = 25.0
"""Longer than any outage that is allowed."""

ELECTION_S = 1.0
"""The extra time that is allowed if the fault strikes the host that leads etcd.

Until etcd has a new leader, nobody can take over.
"""

# Clients ask again after a moment, and PostgreSQL takes its time to start and to be promoted.
_SLACK_S = 1.0

Single = tuple[tuple[Fault, ...], float]
"""The faults, timed from when the cluster was healthy, and how long writes may stop."""


def single(dice: Random, policy: Policy) -> Single:
    """One of them."""
    faults, within_s = dice.choice((_of_the_primary, _beside_it, _in_a_pause, _with_people))(dice, policy)
    return faults, within_s + _SLACK_S


def has_died_in_renewal(history: History, faults: tuple[Fault, ...], leader: str | None) -> bool:
    """Whether the leader's agent stays dead, and only etcd has got its last renewal.

    The fence then stops the primary one renewal earlier than the standby expects.
    """
    if not any((each.kind, each.node, each.lasts_s) == ("kill agent", "leader", LASTS_S) for each in faults):
        return False
    steps = [each for each in history.facts if isinstance(each, StateChanged | Extended) and each.node == leader]
    return [type(each) for each in steps[-2:]] == [Extended, StateChanged]


def _lasting(kind: str, node: str = "", other: str = "", amount: float = 0.0) -> Fault:
    return Fault(0.0, kind, node, LASTS_S, other, amount)


def _missed_s(policy: Policy) -> float:
    """Until a lost host is replaced."""
    return policy.suspect_after_s + 0.25 if policy.suspect_after_s > 0 else policy.ttl_s + 0.5


def _of_the_primary(dice: Random, policy: Policy) -> Single:
    hangs_s = 2 * policy.hang_after_s
    kinds = {
        "kill postgres": 0.25,
        "power": _missed_s(policy),
        "cut": _missed_s(policy),
        "freeze": _missed_s(policy),
        "hang postmaster": hangs_s,
        "stall disk": hangs_s,
        "fill disk": 1.0,
        "kill fence": 1.0,
        # It still streams, so that only its silence in etcd tells.
        "starve": policy.ttl_s + 0.5,
        "hang agent": policy.ttl_s + 0.5,
        "hang fence": 0.0,
        "kill agent": 0.0,
    }
    kind = dice.choice(sorted(kinds))
    return (_lasting(kind, "leader"),), kinds[kind]


def _beside_it(dice: Random, policy: Policy) -> Single:
    """What the standby, the witness or etcd meets."""
    silent_s = policy.standby_silent_s
    # A third node with data may lead, or be the one that commits wait for.
    third, third_s = ("standby", silent_s + 1.0) if "wit" in policy.database_nodes else ("wit", 0.0)
    faults = (
        (_lasting(dice.choice(("power", "cut", "freeze")), "standby"), silent_s),
        (_lasting("kill postgres", "standby"), silent_s),
        (_lasting("cut", "leader", "standby"), silent_s),
        # It may have led etcd.  During the election, nobody sees how long the standby is silent.
        (_lasting("stall disk", "standby"), silent_s + 1.0),
        (_lasting(dice.choice(("fill disk", "kill fence")), "standby"), silent_s),
        (_lasting(dice.choice(("hang agent", "kill agent", "hang fence")), "standby"), 0.0),
        (
            _lasting(dice.choice(("power", "cut", "freeze", "kill agent", "stall disk")), third),
            third_s,
        ),
        (_lasting("etcd member", dice.choice(("leader", "standby", "wit"))), 0.0),
        (_lasting("etcd all"), 0.0),
        (_lasting("fill etcd"), 0.0),
    )
    fault, within_s = dice.choice(faults)
    return (fault,), within_s


def _in_a_pause(dice: Random, policy: Policy) -> Single:
    """Nobody takes over; whatever does not end the primary costs no more than at other times."""
    pause = Fault(0.0, "ask", other="pause", amount=2 * LASTS_S)
    faults, within_s = dice.choice((_beside_it, _stopped_by_us))(dice, policy)
    return (pause, *(_later(fault, 2.0) for fault in faults)), within_s


def _stopped_by_us(dice: Random, policy: Policy) -> Single:
    """Postgres is down by our own doing, and an agent that dies must not leave it so."""
    kill = Fault(dice.uniform(0.0, 1.2), "kill agent", "leader", 1.0)
    if dice.random() < 0.5:
        return (Fault(0.0, "ask", "leader", other="restart"), kill), 2.5
    back = _lasting("jump", "leader", amount=dice.choice((-600.0, -90.0)))
    return (back, _later(kill, -kill.at_s + dice.uniform(0.0, 0.05))), 2.5


def _with_people(dice: Random, policy: Policy) -> Single:
    """A person has asked for something, or set something; then the primary is lost."""
    names, sources = ("", ANYBODY, NOBODY), ("", NOWHERE)
    setting = dice.choice(
        (
            _lasting("override names", "standby", dice.choice(names)),
            _lasting("override source", "standby", dice.choice(sources)),
        )
    )
    faults, within_s = _of_the_primary(dice, policy)
    before_s = dice.uniform(0.0, 5.0)
    chosen: Callable[[], Single] = dice.choice(
        (
            lambda: ((setting, *(_later(fault, before_s) for fault in faults)), within_s),
            lambda: ((_lasting("override names", "leader", dice.choice(names)),), 0.5),
            lambda: ((Fault(0.0, "ask", other="switchover"),), 0.5),
            lambda: _stopped_by_us(dice, policy),
            lambda: _target(dice),
        )
    )
    return chosen()


def _target(dice: Random) -> Single:
    """The fence of who is given the term dies before PostgreSQL there has been promoted.

    That is held up: a promotion could end while PostgreSQL is being killed, and nobody may take the
    term from who was a primary in it.
    """
    held_up = _lasting("stick promotion", "standby")
    struck = Fault(0.0, "strike target", "", LASTS_S, "kill fence", dice.uniform(0.0, 0.015))
    return (held_up, struck, Fault(0.1, "ask", other="switchover")), 2.0


def _later(fault: Fault, by_s: float) -> Fault:
    told = (fault.kind, fault.node, fault.lasts_s, fault.other, fault.amount)
    return Fault(fault.at_s + by_s, *told)
