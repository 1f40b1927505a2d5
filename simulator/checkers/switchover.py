"""S7: a switchover's target has all WAL, and the switchover happens if nothing is wrong.

Writes stop only for a target that has nearly caught up, and it is sent the last WAL that it lacks.
"""

from collections.abc import Iterator

from flightmode.model.cluster.cluster_state import RequestKind
from flightmode.model.cluster.policy import Policy
from simulator.checkers.checker import Violation, changes_of_leader
from simulator.history import Answered, Asked, BecamePrimary, History, Parted, SentNoMore, Unanswered

# Postgres is stopped and another one promoted, and who was asked may take its time.
_DONE_WITHIN_S = 3.0
# What a target may lack when writes stop.
_NEAR = 8 << 20
# A target that has reported progress within this time counts as catching up.
_GETS_ON_S = 0.5


def a_switchover_loses_nothing(history: History, policy: Policy) -> Iterator[Violation]:
    """S7: also what nobody was told of: it was proven that the target has flushed all of it."""
    for fact, new in changes_of_leader(history):
        if fact.gave is None or fact.holds is None:
            continue
        missing = fact.gave - fact.holds
        if missing:
            what = f"{fact.node} gave the term to {new.leader}, which lacks {len(missing)} rows"
            yield Violation(fact.at_s, "S7", what)


def a_switchover_happens(history: History, policy: Policy) -> Iterator[Violation]:
    """S7: a switchover requested of a healthy cluster happens soon, and to the intended node."""
    for asked in history.of(Asked):
        if asked.whole and asked.kind is RequestKind.SWITCHOVER:
            broken = _held_up(history, asked)
            if broken is not None:
                yield Violation(asked.at_s, "S7", f"no switchover in a whole cluster: {broken}")


def writes_stop_for_who_is_near(history: History, policy: Policy) -> Iterator[Violation]:
    """S7: what the target lacks then is what everybody waits for."""
    asked: set[str] = set()
    for fact in history.facts:
        match fact:
            case Asked(kind=RequestKind.SWITCHOVER):
                asked.add(fact.request)
            case Answered() | Unanswered():
                asked.discard(fact.request)
            case Parted() if asked and fact.lacks > _NEAR:
                what = f"{fact.node} was stopped although its standby lacked {fact.lacks >> 20} MB"
                yield Violation(fact.at_s, "S7", what)
            case _:
                pass


def the_last_of_the_wal_is_sent(history: History, policy: Policy) -> Iterator[Violation]:
    """S7: within the time that a switchover has, nobody ends the connection that it needs."""
    parted_s: dict[str, float] = {}
    for fact in history.facts:
        match fact:
            case Parted(state=state) if state is not None and state.sync:
                parted_s[fact.node] = fact.at_s
            case SentNoMore() if fact.lacks and fact.at_s - fact.moved_s < _GETS_ON_S:
                passed_s = fact.at_s - parted_s.get(fact.node, -1e9)
                if passed_s < policy.switchover_patience_s:
                    what = f"{fact.node} kept {fact.to} from the last {fact.lacks >> 10} kB of WAL"
                    yield Violation(fact.at_s, "S7", what)
            case _:
                pass


def _held_up(history: History, asked: Asked) -> str | None:
    """Why it did not happen in time; None: it did."""
    end_s = asked.at_s + _DONE_WITHIN_S
    answers = (each for each in history.of(Answered) if each.request == asked.request)
    answer = next(answers, None)
    if answer is None or answer.at_s > end_s:
        return "nobody answered"
    if not answer.ok:
        return answer.why
    primaries = (each for each in history.of(BecamePrimary) if each.at_s > asked.at_s)
    first = next(primaries, None)
    if first is None or first.at_s > end_s:
        return "nobody took over"
    return None if first.node == asked.target else f"{first.node} leads, and not {asked.target}"
