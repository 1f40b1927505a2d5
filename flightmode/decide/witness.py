"""A witness has no database: it only publishes that it is alive, and observes."""

from flightmode.decide.builders import answer
from flightmode.decide.host_loss import suspects, until_suspicion_s
from flightmode.model.decision import Decision
from flightmode.model.view import View


def observing(view: View) -> Decision:
    """Observe the cluster, and report when the leader's host is silent (S3.1)."""
    state = view.store.state
    seen = "no cluster yet" if state is None else f"{state.leader} leads term {state.term}"
    if suspects(view) is not None:
        why = f"{seen}, but its host is silent: reporting that"
        return answer(view, "witness: suspect", why)
    return answer(view, "witness: observe", seen, wake_s=until_suspicion_s(view))
