"""The decision logic: pure functions from one frozen View to a Decision.

This package reads no clock, socket, file, environment or global. The time is a field of the view.
The node's memory is a value that comes in with the view and goes out with the decision. The same
code runs in production, in the simulator and in `flightmode replay`. A decision depends on the
current state, not on past events, so any action may be lost or repeated.

docs/development/invariants.md defines the numbered rules (S1-S12, I1-I10).
"""

from typing import assert_never

from flightmode.decide.bootstrap import bootstrap
from flightmode.decide.duplicate_name import beside_a_namesake, stand_back
from flightmode.decide.etcd_outage import isolation
from flightmode.decide.etcd_restored import stand_still
from flightmode.decide.follower import following
from flightmode.decide.invariants import check
from flightmode.decide.leader import leading
from flightmode.decide.major_upgrade.background import beside_an_upgrade
from flightmode.decide.member_record import publish
from flightmode.decide.situation import Situation, situation
from flightmode.decide.update_memory import refresh
from flightmode.decide.witness import observing
from flightmode.model.decision import Decision
from flightmode.model.view import View


def decide(view: View) -> Decision:
    """Decide what this node does now, and why. An AssertionError always means a bug in our code."""
    view = refresh(view)
    match situation(view):
        case Situation.ISOLATION:
            decision = isolation(view)
        case Situation.OBSERVING:
            decision = observing(view)
        case Situation.NAMESAKE:
            decision = stand_back(view)
        case Situation.BOOTSTRAP:
            decision = bootstrap(view)
        case Situation.SUPERSEDED:
            decision = stand_still(view)
        case Situation.LEADING:
            decision = beside_an_upgrade(view, leading(view))
        case Situation.FOLLOWING:
            decision = beside_an_upgrade(view, following(view))
        case never:
            assert_never(never)
    decision = publish(view, beside_a_namesake(view, decision))
    check(view, decision)
    return decision
