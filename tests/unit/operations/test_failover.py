"""When `flightmode failover` is refused: while the primary accepts commits, they would be lost."""

from dataclasses import replace

import pytest

from flightmode.api.routes.status import status_of
from flightmode.errors import NotNeeded
from flightmode.model.cluster import Mode
from flightmode.operations.failover import refuse_while_alive
from tests.unit.views import NOW_S, STATE, member, seen, store, view

ALONE = replace(STATE, mode=Mode.SOLO, sync=())


def said_by_the_witness(*, streaming: bool) -> dict[str, object]:
    """ams led alone, and its agent has been silent for an hour."""
    standby = seen(member("fra", streaming=streaming))
    about = store(seen(member("ams"), 3600), standby, state=ALONE)
    status: dict[str, object] = status_of(view("wit", store=about), None, NOW_S).model_dump(
        mode="json"
    )
    return status


def test_a_primary_without_its_agent_is_alive_while_a_standby_follows_it() -> None:
    with pytest.raises(NotNeeded, match="Only its agent is silent"):
        refuse_while_alive(said_by_the_witness(streaming=True))


def test_a_primary_that_nobody_hears_or_follows_may_be_given_up() -> None:
    refuse_while_alive(said_by_the_witness(streaming=False))
