"""Draws lost answers for some runs, independently of the rest of the plan.

One lost answer at the right moment finds more bugs than many at random.  So a first fault makes the
node act, and a second one strikes while the node doesn't know the outcome.
"""

from random import Random

from simulator.fault import Fault

_SOME = 0.4
_ROOM_S = 6.0
_ACTS = {
    "standby": ("promote", "promote", "detach", "role", "follow", "start", "lift", "void"),
    "leader": ("names", "admit", "extend", "lift", "stop", "start", "kill", "checkpoint"),
}
_BLOWS = ("hang fence", "hang fence", "kill agent", "kill fence", "cut", "hang agent", "stall disk")


def unheard(dice: Random, begin_s: float, end_s: float) -> tuple[Fault, ...]:
    """What nobody knows the outcome of, and what goes wrong beside it."""
    if dice.random() > _SOME:
        return ()
    faults: list[Fault] = []
    for _ in range(dice.choice((1, 1, 2, 3))):
        at_s = dice.uniform(begin_s, end_s - _ROOM_S)
        if dice.random() < 0.4:
            faults += dice.choice((_promotion, _alone, _alone, _takeover))(dice, at_s)
        elif dice.random() < 0.3:
            who, lasts_s = dice.choice(("leader", "standby")), dice.uniform(1.0, 15.0)
            part = dice.choice((0.05, 0.3, 0.8))
            faults.append(Fault(at_s, "lose answers", who, lasts_s, amount=part))
        else:
            faults += _one(dice, at_s)
    return tuple(faults)


def _promotion(dice: Random, at_s: float) -> list[Fault]:
    """One that takes long, and whose node can't be stopped any more when it ends (S3.6)."""
    struck_s = at_s + dice.uniform(0.3, 7.0)
    blow = dice.choice(("hang fence", "hang fence", "kill fence", "kill agent"))
    return [
        Fault(at_s, "stick promotion", "standby", dice.uniform(7.0, 20.0)),
        Fault(at_s, "lose answer", "standby", 20.0, other="promote"),
        dice.choice(
            (
                Fault(at_s + 0.1, "ask", other="switchover"),
                Fault(at_s + 0.1, "kill postgres", "leader"),
            )
        ),
        Fault(struck_s, blow, "leader", dice.uniform(5.0, 25.0)),
    ]


def _alone(dice: Random, at_s: float) -> list[Fault]:
    """A standby goes or comes back, and etcd is gone before the leader's fence has heard of it."""
    act = dice.choice(("lift", "extend", "names"))
    later_s = dice.choice((0.0, -1.0, dice.uniform(0.0, 3.0)))
    back_s = dice.uniform(2.1, 5.0)
    # The loss is recorded within two seconds; the return after ten, when it was lost before.
    soon_s = dice.choice((dice.uniform(0.5, 2.5), back_s + dice.uniform(1.0, 13.0)))
    return [
        Fault(at_s, "cut", "standby", back_s, other="leader"),
        Fault(at_s + soon_s - 0.5, "lose answer", "leader", 3.0, other=act, amount=later_s),
        Fault(at_s + soon_s, "etcd all", "", dice.uniform(6.0, 15.0)),
    ]


def _takeover(dice: Random, at_s: float) -> list[Fault]:
    """Draw a takeover in which the standby doesn't know whether it has detached, or may lead."""
    act = dice.choice(("detach", "role", "lift", "start"))
    later_s = dice.choice((0.0, -1.0, dice.uniform(0.0, 8.0)))
    kind = dice.choice(("power", "cut", "freeze", "starve"))
    return [
        Fault(at_s, "lose answer", "standby", 20.0, other=act, amount=later_s),
        Fault(at_s + 0.1, kind, "leader", dice.uniform(2.0, 12.0)),
        Fault(at_s + dice.uniform(0.5, 6.0), "etcd all", "", dice.uniform(0.5, 6.0)),
    ]


def _one(dice: Random, at_s: float) -> list[Fault]:
    who = dice.choice(("leader", "standby"))
    act = dice.choice(_ACTS[who])
    later_s = dice.choice((0.0, 0.0, dice.uniform(0.0, 5.0), dice.uniform(5.0, 20.0), -1.0))
    faults = [
        Fault(at_s, "lose answer", who, 20.0, other=act, amount=later_s),
        _reason(dice, at_s + 0.01),
    ]
    if act == "promote" and later_s >= 0 and dice.random() < 0.5:
        faults.append(Fault(at_s, "stick promotion", who, dice.uniform(5.0, 20.0)))
    if dice.random() < 0.7:
        # The node whose answer was lost may have another role by then.
        after_s = dice.choice((0.5, 3.0, 8.0)) * dice.uniform(0.3, 1.5)
        target = dice.choice(("leader", "standby"))
        faults.append(Fault(at_s + after_s, dice.choice(_BLOWS), target, dice.uniform(1.0, 25.0)))
    return faults


def _reason(dice: Random, at_s: float) -> Fault:
    """Something that has both nodes act."""
    return dice.choice(
        (
            Fault(at_s, "ask", other="switchover"),
            Fault(at_s, "ask", other="switchover"),
            Fault(at_s, "ask", "leader", other="restart"),
            Fault(at_s, "kill postgres", "leader"),
            Fault(at_s, "kill postgres", "standby"),
            Fault(at_s, "power", "leader", dice.uniform(5.0, 15.0)),
            Fault(at_s, "cut", "leader", dice.uniform(5.0, 15.0)),
            Fault(at_s, "cut", "standby", 2.5, other="leader"),
        )
    )
