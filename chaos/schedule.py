"""Draws the schedule of faults from the seed.

Faults come from a bag that holds each kind once, so that none is forgotten.  A round has one fault,
two different ones on one host, or one together with an operator or a storage fault.  So two of
three hosts stay untouched, as I9 requires,
except for the few kinds that declare that they strike all.

Pure.  Only the run knows which host is the primary at the time.
"""

import random
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import count

from chaos.nemeses.nemesis import STORAGE, Nemesis

TWO = 0.35
"""How many rounds have two faults."""
HOLD_S = (1.5, 7.0)
SECOND_AFTER_S = (0.0, 2.5)
PEOPLE = "switchover"


@dataclass(frozen=True, slots=True)
class Strike:
    """One planned fault."""

    nemesis: Nemesis
    role: str
    dice: random.Random


@dataclass(frozen=True, slots=True)
class Plan:
    """One planned round."""

    number: int
    strikes: tuple[Strike, ...]
    second_after_s: float
    hold_s: float


def rounds(seed: int, nemeses: Mapping[str, Nemesis]) -> Iterator[Plan]:
    """Yield an endless sequence of rounds."""
    dice = random.Random(seed)
    bag: list[Nemesis] = []
    for number in count(1):
        if not bag:
            bag = [nemeses[name] for name in sorted(nemeses)]
            dice.shuffle(bag)
        first = bag.pop()
        role = dice.choice(first.roles)
        strikes = [Strike(first, role, _fork(dice))]
        beside = _beside(first, role, list(nemeses.values()))
        if beside and dice.random() < TWO:
            other = dice.choice(beside)
            strikes.append(Strike(other, _where(other, role), _fork(dice)))
            if dice.random() < 0.5:
                strikes.reverse()
        yield Plan(number, tuple(strikes), dice.uniform(*SECOND_AFTER_S), dice.uniform(*HOLD_S))


def _beside(first: Nemesis, role: str, all_: Sequence[Nemesis]) -> list[Nemesis]:
    """What may strike together with it: the same host, or the storage of the backups, or somebody
    who types a command."""
    fits = [
        other
        for other in sorted(all_, key=lambda each: each.name)
        if family(other) != family(first)
        and role in other.roles
        and {family(first), family(other)} not in _NEVER_TOGETHER
    ]
    people = [other for other in all_ if other.name == PEOPLE and first.name != PEOPLE]
    away = [other for other in all_ if other.roles == (STORAGE,) and role != STORAGE]
    # A person asks as often as anything else happens beside, and the storage is away as often.
    often = max(1, len(fits))
    return [*fits, *people * often, *(away * often)[:often]]


def _where(beside: Nemesis, role: str) -> str:
    """The same host, unless one of the two strikes the storage, which is none of the cluster's."""
    return beside.roles[0] if STORAGE in (role, *beside.roles) else role


# With a single cgroup hierarchy, a throttled program has left the group that is paused.  A host
# that is off has no disk to fill, and no etcd that could lose its data.  A process that waits for a
# stalled disk can't be frozen, and neither kind can exit for an upgrade.
_NEVER_TOGETHER = (
    {"disk", "power"},
    {"disk", "etcd"},
    {"disk", "pause"},
    {"disk", "upgrade"},
    {"power", "etcd"},
    {"power", "pause"},
    {"pause", "throttle"},
    {"pause", "upgrade"},
)


def commits_go_on(strikes: Sequence[Strike]) -> bool:
    """Whether commits must be acknowledged during these faults (I9).

    A primary that is cut off from its standby switches to mode solo.  If its host then fails,
    no other node has all its commits, and none may serve.
    """
    if not all(each.role in each.nemesis.live for each in strikes):
        return False
    first, *others = strikes
    alone = first.nemesis.name == "partition-standby"
    return not (alone and any(takes_hosts(each.nemesis) for each in others))


def takes_hosts(nemesis: Nemesis) -> bool:
    """Whether nothing runs on the host while it lasts."""
    return family(nemesis) in ("disk", "power", "pause")


def family(nemesis: Nemesis) -> str:
    """`partition` of `partition-full`: two of one family would undo each other."""
    return "partition" if nemesis.name == "slow-link" else nemesis.name.partition("-")[0]


def _fork(dice: random.Random) -> random.Random:
    return random.Random(dice.getrandbits(64))
