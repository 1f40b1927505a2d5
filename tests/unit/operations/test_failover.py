"""When `flightmode failover` is refused: while the primary accepts commits, they would be lost."""

from dataclasses import replace

import pytest

from flightmode.api.routes.build_status_response import build_cluster_status, encode_status
from flightmode.errors import NotNeeded
from flightmode.model.cluster.cluster_state import CommitMode
from flightmode.operations.failover import refuse_if_leader_alive
from tests.unit.statuses import status_of
from tests.unit.views import NOW_S, STATE, member, seen, store, view

ALONE = replace(STATE, mode=CommitMode.SOLO, sync=())


def said_by_the_witness(*, streaming: bool) -> dict[str, object]:
    """ams led alone, and its agent has been silent for an hour."""
    standby = seen(member("fra", streaming=streaming))
    about = store(seen(member("ams"), 3600), standby, state=ALONE)
    status: dict[str, object] = encode_status(build_cluster_status(view("wit", store=about), None, NOW_S))
    return status


def test_a_primary_without_its_agent_is_alive_while_a_standby_follows_it() -> None:
    with pytest.raises(NotNeeded, match="Only its agent is silent"):
        refuse_if_leader_alive(status_of(said_by_the_witness(streaming=True)))


def test_a_primary_that_nobody_hears_or_follows_may_be_given_up() -> None:
    refuse_if_leader_alive(status_of(said_by_the_witness(streaming=False)))
