"""People whom messages do not reach, as the last message to each of them showed.  Pure."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Final

from flightmode.alert.signal import Level, Signal
from flightmode.errors import PersonUnreached

CODE: Final = PersonUnreached.code
_PATIENCE_S: Final = 600.0
"""A provider that is away for a moment has taken the message by then."""


@dataclass(frozen=True, slots=True)
class Trouble:
    """The first address of a person did not take the last message."""

    person: str
    since_wall_s: float
    why: str
    """Empty: there is no trouble."""
    by: str = ""
    """What took the message instead; empty: no other address did."""
    sure: bool = False
    """It is the address, and not the network of one node: a provider refused it, or another
    address or another node has shown it."""
    node: str = ""
    """Who tried last."""


def after(before: tuple[Trouble, ...], last: Iterable[Trouble], node: str) -> tuple[Trouble, ...]:
    """What is wrong after that node's messages, the last one to each person.

    A trouble that goes on keeps its begin.
    """
    known = {each.person: each for each in before}
    for each in last:
        old = known.get(each.person)
        if not each.why:
            known.pop(each.person, None)
        elif old is None:
            known[each.person] = replace(each, node=node)
        else:
            sure = each.sure or old.sure or old.node != node
            known[each.person] = replace(each, since_wall_s=old.since_wall_s, sure=sure, node=node)
    return tuple(known.values())


def unreached(troubles: Iterable[Trouble]) -> dict[str, str]:
    """People of whom no address took the last message, and why."""
    return {each.person: each.why for each in troubles if not each.by}


def deaf(troubles: Iterable[Trouble]) -> frozenset[str]:
    """Those of them whom no other node could reach either."""
    return frozenset(each.person for each in troubles if each.sure and not each.by)


def reach_signals(troubles: Iterable[Trouble], names: Mapping[str, str]) -> Iterator[Signal]:
    """A warning for each of them.  `names`: how the people of flightmode.toml are called."""
    for each in troubles:
        if each.person not in names or not each.sure:
            continue
        name = names[each.person]
        told = f"{name} can only be reached by {each.by}" if each.by else f"{name} can't be reached"
        yield Signal(
            CODE,
            each.person,
            Level.WARNING,
            "Your customers notice nothing.",
            f"{told}: {each.why}.",
            "flightmode people test",
            after_s=_PATIENCE_S,
        )
