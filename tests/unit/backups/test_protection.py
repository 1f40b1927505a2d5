"""The daily trial of the storage's key, from the steward to the line of `preflight`."""

from unittest.mock import AsyncMock

import pytest

from flightmode.backups.retention import ProtectionCheckDuty
from flightmode.errors import ArchiveUnreachable
from flightmode.health.flight_advice import check_stolen_key_risk
from flightmode.health.preflight import FlightCheck, show_findings
from flightmode.model.backups.deletion_protection_report import PROTECTION_DUTY, StorageProtection
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from flightmode.steward.duty import Duty, DutyPlacement
from tests.unit.daemon.check_backup_key_setup import SAFE
from tests.unit.steward.duties_setup import DAY, SIZE, Stage, looks, stage

__all__ = ["stage"]


class Trials:
    """A steward with this duty alone.  Its storage does not answer while `found` is None."""

    def __init__(self, stage: Stage, found: StorageProtection | None) -> None:
        self.stage, self.found, self.fulls = stage, found, list[str | None]()
        duty = Duty(PROTECTION_DUTY, DutyPlacement.LEADER, 0.0, ProtectionCheckDuty(self._try).work)
        self._steward = stage.world.steward("ams", duty)

    async def _try(self, full: str | None) -> StorageProtection:
        self.fulls.append(full)
        if self.found is None:
            raise ArchiveUnreachable("the storage is away")
        return self.found

    async def run_after(self, pause_s: float) -> FlightCheck:
        self.stage.world.now += pause_s
        await looks(self._steward)
        (line,) = show_findings(theft=check_stolen_key_risk(await self.stage.answer()))
        return line


async def test_the_key_is_tried_each_day_and_after_a_full_backup(stage: Stage) -> None:
    trials = Trials(stage, SAFE)
    assert "can't destroy" in (await trials.run_after(0)).evidence
    trials.found = StorageProtection(keeps_versions=False)
    assert not (await trials.run_after(DAY - 1)).advice
    line = await trials.run_after(1)
    assert (line.go, line.advice) == (True, True)
    assert line.evidence.startswith("a node's key could destroy")
    await stage.backs_up()
    await trials.run_after(0)
    fulls = [each.label for each in (await stage.kept()).backups if each.full_backup_label == each.label]
    assert trials.fulls == [fulls[0], fulls[0], fulls[1]]


async def test_a_missing_a_failed_and_an_old_trial_are_unknown(stage: Stage) -> None:
    assert (await stage.answer())["destroyable"] == "unknown"
    trials = Trials(stage, SAFE)
    await trials.run_after(0)
    trials.found = None
    assert "unknown" in (await trials.run_after(DAY)).evidence
    trials.found = SAFE
    assert "the storage is away" in (await trials.run_after(60)).evidence
    assert not (await trials.run_after(3600)).advice
    stage.world.now += 2 * DAY + 1
    assert (await stage.answer())["destroyable"] == "unknown"


@pytest.mark.parametrize(("deletes", "answer"), [(True, "yes"), (False, "unknown")])
async def test_a_storage_that_is_no_bucket_never_counts_as_protected(stage: Stage, deletes: bool, answer: str) -> None:
    await Trials(stage, StorageProtection(deletes_files=deletes)).run_after(0)
    assert (await stage.answer())["destroyable"] == answer


def test_a_newer_release_s_answer_is_unknown_and_no_backup_has_no_line() -> None:
    answer = {"newest_wall_s": 1.0, "destroyable": "partly", "destroyable_reason": "it may delete some files"}
    (line,) = show_findings(theft=check_stolen_key_risk(answer))
    assert (line.go, line.advice, "unknown" in line.evidence) == (True, True, True)
    assert check_stolen_key_risk({"newest_wall_s": None}) == ()


async def test_the_lineage_is_stored_again_after_a_full_backup_which_renews_its_lock(
    stage: Stage,
) -> None:
    stage.server.history = TimelineHistory(2, (TimelineSwitch(1, Lsn(stage.server.number * SIZE)),))
    await stage.stored(2, apart_s=3601)
    before = stage.repository.lineages[2]
    await stage.stored(apart_s=3601)
    assert stage.repository.lineages[2] is before
    await stage.backs_up()
    await stage.stored(apart_s=3601)
    assert stage.repository.lineages[2] is not before


@pytest.mark.parametrize("is_forever", [True, False, None])
async def test_preflight_warns_of_a_second_bucket_that_only_grows(stage: Stage, is_forever: bool | None) -> None:
    trial = ProtectionCheckDuty(AsyncMock(return_value=SAFE), AsyncMock(return_value=is_forever))
    await looks(stage.world.steward("ams", Duty(PROTECTION_DUTY, DutyPlacement.LEADER, 0.0, trial.work)))
    lines = show_findings(theft=check_stolen_key_risk(await stage.answer()))
    assert all(line.go for line in lines)
    assert any("[backup.second] never deletes old versions" in line.evidence for line in lines) == bool(is_forever)
