"""Draws rare faults for a few runs, independently of the rest of the plan.

So adding a new one doesn't change the other runs.
"""

from collections.abc import Callable
from random import Random

from simulator.fault import Fault
from simulator.processes import ANYBODY, NOBODY, NOWHERE
from simulator.world import NODES

_SOME = 0.35
"""How many runs have any of these."""
_ROOM_S = 4.0
_MEDDLED = 0.2
_REFUSED = 0.08

Rarity = Callable[[Random, float], list[Fault]]


def rarely(dice: Random, begin_s: float, end_s: float) -> tuple[Fault, ...]:
    """One or two of these, in some runs."""
    if dice.random() > _SOME:
        return ()
    faults: list[Fault] = []
    for _ in range(dice.choice((1, 1, 2))):
        faults += dice.choice(_RARITIES)(dice, dice.uniform(begin_s, end_s - _ROOM_S))
    return tuple(faults)


def meddled(dice: Random, begin_s: float, end_s: float) -> tuple[Fault, ...]:
    """In some runs etcd refuses writes, or a person has set something on a standby.

    Names that a person sets on the primary, and that let commits through, are no fault of ours.
    """
    if dice.random() > _MEDDLED:
        return ()
    at_s, lasts_s = dice.uniform(begin_s, end_s - _ROOM_S), dice.uniform(2.0, 25.0)
    faults = [
        dice.choice(
            (
                Fault(at_s, "fill etcd", "", lasts_s),
                Fault(at_s, "override names", "leader", lasts_s, NOBODY),
                Fault(at_s, "override names", "standby", lasts_s, dice.choice(("", ANYBODY))),
                Fault(at_s, "override source", "standby", lasts_s, dice.choice(("", NOWHERE))),
            )
        )
    ]
    if dice.random() < 0.6:
        faults.append(_taken_away(dice, at_s + dice.uniform(0.0, 6.0)))
    return tuple(faults)


def lacking(dice: Random, begin_s: float, end_s: float) -> tuple[Fault, ...]:
    """In some runs with backups a standby is away until its leader no longer has its WAL."""
    if dice.random() > _SOME:
        return ()
    at_s, away_s = dice.uniform(begin_s, end_s - _ROOM_S), dice.uniform(3.0, 20.0)
    return (
        Fault(at_s, dice.choice(("power", "power", "cut")), "standby", away_s),
        Fault(at_s + dice.uniform(0.5, 1.2) * away_s, "lose slot", "standby"),
    )


def draw_refusals(dice: Random, begin_s: float, end_s: float) -> tuple[Fault, ...]:
    """In some runs one node or both refuse logins, for a damaged file or for a crowd."""
    if dice.random() > _REFUSED:
        return ()
    at_s, sqlstate = dice.uniform(begin_s, end_s - _ROOM_S), dice.choice(("XX000", "XX000", "53300"))
    nodes = dice.choice((("leader",), ("leader",), ("standby",), ("leader", "standby")))
    return tuple(Fault(at_s, "refuse logins", node, dice.uniform(3.0, 50.0), sqlstate) for node in nodes)


def _taken_away(dice: Random, at_s: float) -> Fault:
    if dice.random() < 0.5:
        return Fault(at_s, "kill postgres", "leader")
    return Fault(at_s, dice.choice(("power", "cut")), "leader", dice.uniform(5.0, 15.0))


def _promotion(dice: Random, at_s: float) -> list[Fault]:
    """The next promotion is cut in two, or never ends in this life of Postgres."""
    kind = dice.choice(("cut promotion", "wedge promotion"))
    return [Fault(at_s, kind, "standby"), _taken_away(dice, at_s + dice.uniform(0.1, 3.0))]


def _held(dice: Random, at_s: float) -> list[Fault]:
    """A swap is carried out much later than it was sent, and its leader is cut off meanwhile."""
    away_s, held_s = dice.uniform(8.0, 14.0), dice.uniform(0.5, 10.0)
    mode = dice.choice(("sync", "solo"))
    cut_s = 2.5 if mode == "sync" else 12.0
    return [
        Fault(at_s, "cut", "leader", cut_s, other="standby"),
        Fault(at_s + dice.uniform(0.0, 3.0), "hold swap", "leader", away_s, mode, held_s),
    ]


def _doubted(dice: Random, at_s: float) -> list[Fault]:
    """A leader, or who claims, is in doubt of a swap; its agent dies, or all of etcd is gone."""
    kind = dice.choice(("doubt swap and die", "doubt swap and etcd"))
    held_s, away_s = dice.uniform(0.3, 4.0), dice.choice((0.01, dice.uniform(8.0, 14.0)))
    if dice.random() < 0.5:
        return [
            Fault(at_s, kind, "standby", away_s, "solo", held_s),
            Fault(at_s + 0.1, "cut", "leader", dice.uniform(3.0, 12.0)),
        ]
    return [
        Fault(at_s, "cut", "standby", 2.5, other="leader"),
        Fault(at_s + 3.0, kind, "leader", away_s, dice.choice(("sync", "solo")), held_s),
    ]


def _overtaken(dice: Random, at_s: float) -> list[Fault]:
    """A swap of an earlier life of the agent arrives right before the first one of the next."""
    away_s = dice.uniform(8.0, 14.0)
    return [
        Fault(at_s, "cut", "standby", 2.5, other="leader"),
        Fault(at_s + 1.0, "overtaken swap", "leader", away_s, dice.choice(("sync", "solo"))),
    ]


def _resumed(dice: Random, at_s: float) -> list[Fault]:
    """A pause is ended by a person, and the leader hangs right then."""
    soon_s = at_s + dice.uniform(2.0, 6.0)
    return [
        Fault(at_s, "ask", "", other="pause", amount=dice.uniform(20.0, 60.0)),
        Fault(soon_s, "hang at resume", "leader", 12.0),
        Fault(soon_s + 0.1, "ask", "", other="resume"),
    ]


def _paused_for_long(dice: Random, at_s: float) -> list[Fault]:
    """A pause that outlasts any permission, and etcd is away for a part of it (I7)."""
    away_s = dice.uniform(6.0, 30.0)
    gone = dice.choice(
        (
            Fault(at_s + dice.uniform(0.2, 8.0), "etcd all", "", away_s),
            Fault(at_s + dice.uniform(0.2, 8.0), "cut", "leader", away_s),
            Fault(at_s + dice.uniform(0.2, 8.0), "store mood", "", away_s, amount=0.9),
        )
    )
    faults = [Fault(at_s, "ask", "", other="pause", amount=dice.uniform(15.0, 90.0)), gone]
    if dice.random() < 0.5:
        faults.append(Fault(gone.at_s + dice.uniform(-1.0, 3.0), "kill agent", "leader", 0.5))
    return faults


def _doubled(dice: Random, at_s: float) -> list[Fault]:
    """Datagrams come twice, and the leader is lost while they do."""
    chance, node = dice.choice((0.1, 0.6)), dice.choice(NODES)
    faults = [Fault(at_s, "double packets", node, dice.uniform(5.0, 15.0), amount=chance)]
    if dice.random() < 0.5:
        faults.append(_taken_away(dice, at_s + dice.uniform(1.0, 5.0)))
    return faults


def _slower(dice: Random, at_s: float) -> list[Fault]:
    """A network that fails by and by: no moment in which it breaks."""
    node, most_s = dice.choice(("leader", "standby", "wit")), dice.choice((0.5, 1.5, 4.0))
    return [Fault(at_s, "slower link", node, dice.uniform(5.0, 25.0), amount=most_s)]


def _disk_of_etcd(dice: Random, at_s: float) -> list[Fault]:
    """The disk of a member stalls; at a database node also that of its Postgres."""
    node, lasts_s = dice.choice(("leader", "standby", "wit")), dice.uniform(1.0, 12.0)
    faults = [Fault(at_s, "stall disk", node, lasts_s)]
    if dice.random() < 0.4:
        faults.append(Fault(at_s + dice.uniform(-1.0, 2.0), "etcd member", "wit", lasts_s))
    return faults


def _dying(dice: Random, at_s: float) -> list[Fault]:
    """Draw a postmaster that dies during an observation,
    and maybe a disk that stalls its restart."""
    slow_s = dice.choice((0.0, 0.0, 0.3))
    faults = [Fault(at_s, "kill postgres in a look", "leader", amount=slow_s)]
    if dice.random() < 0.5:
        faults.append(Fault(at_s + 0.6, "stall disk", "leader", dice.uniform(3.0, 12.0)))
    return faults


def _come_and_go(dice: Random, at_s: float) -> list[Fault]:
    """A standby that connects again and again, and takes nothing."""
    lives_s = dice.choice((0.01, 0.03, 0.06, 0.5))
    return [Fault(at_s, "fail receivers", "standby", dice.uniform(3.0, 20.0), amount=lives_s)]


def _outgrow(dice: Random, at_s: float) -> list[Fault]:
    """The standby has fewer connections than its primary, which is lost."""
    soon_s = dice.choice((0.1, 3.0, 15.0)) * dice.random()
    return [Fault(at_s, "outgrow", "standby"), _taken_away(dice, at_s + soon_s)]


def _cramped(dice: Random, at_s: float) -> list[Fault]:
    """Tables can grow no more on one node, or on both: one after the other fills its disk."""
    faults = [Fault(at_s, "cramp disk", "leader", dice.uniform(3.0, 25.0))]
    if dice.random() < 0.4:
        later_s = dice.choice((0.0, 0.3, 8.0)) * dice.random()
        faults.append(Fault(at_s + later_s, "cramp disk", "standby", dice.uniform(1.0, 10.0)))
    return faults


_RARITIES: tuple[Rarity, ...] = (
    _promotion,
    _held,
    _doubted,
    _overtaken,
    _resumed,
    _paused_for_long,
    _doubled,
    _slower,
    _disk_of_etcd,
    _dying,
    _come_and_go,
    _outgrow,
    _cramped,
)
