"""The leader prepares the writers' table only when a drill needs it."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from flightmode.errors import ServerSilent
from flightmode.model.drill import Drills, Kind, Phase, Request
from flightmode.parts.drills.steward.table import KeepDrillTable
from tests.unit.drill_values import NOW, running


async def test_it_is_prepared_once_for_each_request_with_a_fault() -> None:
    create = AsyncMock()
    keep, asked = KeepDrillTable(create), Request("r1", (), "jo", NOW, NOW)

    async def calls(drills: Drills | None) -> int:
        create.reset_mock()
        await keep.work(
            SimpleNamespace(reports=SimpleNamespace(report=AsyncMock(return_value=drills)))
        )  # type: ignore[arg-type]
        return create.await_count

    assert await calls(None) == await calls(Drills()) == 0
    assert await calls(Drills(replace(asked, kinds=(Kind.ALERT,)))) == 0
    assert await calls(replace(running(), request=asked)) == 0
    ready = replace(running(phase=Phase.READY, fault_wall_s=None), request=asked)
    create.side_effect = ServerSilent("not now")
    with pytest.raises(ServerSilent):
        await calls(ready)
    create.side_effect = None
    assert [await calls(ready), await calls(ready)] == [1, 0]
    assert await calls(Drills(replace(asked, id="r2", kinds=(Kind.LINK,)))) == 1
