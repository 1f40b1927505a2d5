"""GET /backups describes the second storage, and `status` shows that."""

from typing import Any
from unittest.mock import AsyncMock, Mock

from flightmode.api.routes.backups import build_backups_answer
from flightmode.cli.output import render_backup_status
from flightmode.model.backups.backup_archive import REHEARSAL_DUTY, RehearsalReport, SecondRehearsal
from flightmode.model.backups.second_storage import SECOND_DUTY, SecondStorageReport
from flightmode.store import codec, keys
from tests.unit.health.judged import concerns_of


async def answer_at(wall_s: float, rehearsed_place: str) -> dict[str, Any]:
    reports = {
        SECOND_DUTY: SecondStorageReport("ams", wall_s, "b", 0.0, "full", 50.0, 100.0, 100.0),
        REHEARSAL_DUTY: RehearsalReport("fra", 90.0, 90.0, 1, second=SecondRehearsal(rehearsed_place, 95.0, 2.0)),
    }
    entries = {keys.duty_report("main", duty): Mock(value=codec.dump(each)) for duty, each in reports.items()}
    store = AsyncMock()
    store.read.return_value = Mock(entries=entries)
    return (await build_backups_answer(store, "main", wall_s)).model_dump()


async def test_status_shows_its_age_and_only_its_own_rehearsal() -> None:
    said = "\n".join(map(str, render_backup_status(await answer_at(105.0, "b"))))
    for words in ("the latest restorable point is 5", "it has everything", "restored and verified"):
        assert f"second storage: {words}" in said
    assert (await answer_at(105.0, "former"))["second"]["rehearsed_wall_s"] is None


async def test_a_stale_second_storage_is_not_green() -> None:
    for wall_s, is_stale in ((105.0, False), (5000.0, True)):
        assert ("FM920" in concerns_of(await answer_at(wall_s, "b"))) is is_stale
