"""S1: every request gets an outcome, and a request that is reported as done was done."""

from collections.abc import Iterator

from flightmode.model.cluster.cluster_state import RequestKind
from flightmode.model.cluster.policy import Policy
from simulator.checkers.checker import Violation
from simulator.history import Answered, Asked, CopyBegan, History, Unanswered

_CLONE = "clone"


def who_asks_is_answered(history: History, policy: Policy) -> Iterator[Violation]:
    """S1: no request disappears without its outcome, as by the late end of the one before it."""
    for fact in history.of(Unanswered):
        what = f"{fact.node} took the request {fact.request} away, and told nobody how it ended"
        yield Violation(fact.at_s, "S1", what)


def a_copy_that_is_called_done_was_made(history: History, policy: Policy) -> Iterator[Violation]:
    """S9: a standby with damaged data is really cloned again, and not only reported to be.

    A clone from before the request still holds what the person wanted to get rid of.
    """
    asked: dict[str, Asked] = {}
    copied_s: dict[str, float] = {}
    for fact in history.facts:
        match fact:
            case Asked(kind=RequestKind.REINIT):
                asked[fact.request] = fact
            case CopyBegan(how=how) if how == _CLONE:
                copied_s[fact.node] = fact.at_s
            case Answered(ok=True) if fact.request in asked:
                wish = asked[fact.request]
                if copied_s.get(wish.target, -1.0) < wish.at_s:
                    what = f"{wish.target} is said to be copied anew, and was not ({wish.request})"
                    yield Violation(fact.at_s, "S9", what)
            case _:
                pass
