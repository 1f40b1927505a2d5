"""Classifies a node's situation. The cases are exhaustive, and the first match wins."""

from enum import Enum, auto

from flightmode.decide.duplicate_name import stands_back
from flightmode.decide.etcd_restored import superseded
from flightmode.model.member import NodeKind
from flightmode.model.view import View


class Situation(Enum):
    """A node's situation. `decide` in `__init__.py` calls one handler for each."""

    ISOLATION = auto()
    OBSERVING = auto()
    NAMESAKE = auto()
    BOOTSTRAP = auto()
    SUPERSEDED = auto()
    LEADING = auto()
    FOLLOWING = auto()


def situation(view: View) -> Situation:
    """The first situation that applies."""
    if not view.store.reachable:
        return Situation.ISOLATION
    if view.me.kind is NodeKind.WITNESS:
        return Situation.OBSERVING
    if stands_back(view):
        return Situation.NAMESAKE
    if view.store.state is None:
        return Situation.BOOTSTRAP
    if superseded(view):
        return Situation.SUPERSEDED
    if view.store.state.leader == view.me.name:
        return Situation.LEADING
    return Situation.FOLLOWING
