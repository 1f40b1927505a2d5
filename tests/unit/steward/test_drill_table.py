"""The leader prepares the writers' table only when a drill needs it."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from flightmode.errors import ServerSilent
from flightmode.model.drills.drill import DrillKind, DrillPhase, DrillRequest, DrillsRecord
from flightmode.parts.drills.steward.create_table_duty import DrillTableDuty
from tests.unit.drill_values import NOW, running


async def test_it_is_prepared_once_for_each_request_with_a_fault() -> None:
    create = AsyncMock()
    keep, asked = DrillTableDuty(create), DrillRequest("r1", (), "jo", NOW, NOW)

    async def calls(drills: DrillsRecord | None) -> int:
        create.reset_mock()
        await keep.work(SimpleNamespace(reports=SimpleNamespace(read_report=AsyncMock(return_value=drills))))  # type: ignore[arg-type]
        return create.await_count

    assert await calls(None) == await calls(DrillsRecord()) == 0
    assert await calls(DrillsRecord(replace(asked, kinds=(DrillKind.ALERT,)))) == 0
    assert await calls(replace(running(), request=asked)) == 0
    ready = replace(running(phase=DrillPhase.READY, fault_wall_s=None), request=asked)
    create.side_effect = ServerSilent("not now")
    with pytest.raises(ServerSilent):
        await calls(ready)
    create.side_effect = None
    assert [await calls(ready), await calls(ready)] == [1, 0]
    assert await calls(DrillsRecord(replace(asked, id="r2", kinds=(DrillKind.LINK,)))) == 1
