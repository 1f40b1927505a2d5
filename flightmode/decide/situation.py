"""Classifies a node's situation. The cases are exhaustive, and the first match wins."""

from enum import Enum, auto

from flightmode.decide.detect_restored_etcd import is_state_superseded
from flightmode.decide.duplicate_node_name import must_stay_idle
from flightmode.model.cluster.member import NodeKind
from flightmode.model.cluster.view import View


class NodeSituation(Enum):
    """A node's situation. `decide` in `__init__.py` calls one handler for each."""

    ISOLATION = auto()
    OBSERVING = auto()
    NAMESAKE = auto()
    BOOTSTRAP = auto()
    SUPERSEDED = auto()
    LEADING = auto()
    FOLLOWING = auto()


def classify_situation(view: View) -> NodeSituation:
    """The first situation that applies."""
    if not view.store.reachable:
        return NodeSituation.ISOLATION
    if view.me.kind is NodeKind.WITNESS:
        return NodeSituation.OBSERVING
    if must_stay_idle(view):
        return NodeSituation.NAMESAKE
    if view.store.state is None:
        return NodeSituation.BOOTSTRAP
    if is_state_superseded(view):
        return NodeSituation.SUPERSEDED
    if view.store.state.leader == view.me.name:
        return NodeSituation.LEADING
    return NodeSituation.FOLLOWING
