"""When the leader's steward looks for indexes that an upgrade has left marked."""

from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

from flightmode.model.postgres.major_upgrade import UpgradePhase
from flightmode.steward.reindex_after_upgrade import ReindexDuty


async def test_it_looks_once_in_a_term_after_the_upgrade_and_hourly_while_it_fails() -> None:
    outcomes, looked = [["no room"], [], []], []

    async def rebuild() -> list[str]:
        looked.append(context.wall_s)
        return outcomes.pop(0)

    note = AsyncMock()
    duty, done = ReindexDuty(rebuild, note), UpgradePhase.DONE
    rounds = (
        (0, 1, UpgradePhase.FINISHING),
        (1, 1, done),
        (2, 1, done),
        (3601, 1, done),
        (9000, 1, done),
    )
    for wall_s, term, phase in (*rounds, (9001, 2, done)):
        state = SimpleNamespace(term=term, upgrade=SimpleNamespace(phase=phase))
        context: Any = SimpleNamespace(wall_s=wall_s, state=state)
        await duty.work(context)
    assert looked == [1, 3601, 9001]
    assert note.await_count == 5, "in each round after the upgrade"
