"""A witness has no database: it only publishes that it is alive, and observes."""

from flightmode.decide.builders import make_decision
from flightmode.decide.detect_leader_host_loss import delay_until_suspicion_s, term_if_leader_lost
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.view import View


def decide_as_witness(view: View) -> Decision:
    """Observe the cluster, and report when the leader's host is silent (S3.1)."""
    state = view.store.state
    seen = "no cluster yet" if state is None else f"{state.leader} leads term {state.term}"
    if term_if_leader_lost(view) is not None:
        why = f"{seen}, but its host is silent: reporting that"
        return make_decision(view, "witness: suspect", why)
    return make_decision(view, "witness: observe", seen, wake_s=delay_until_suspicion_s(view))
