"""`flightmode first-aid` asks before it acts, and reports what the steward saw."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
import typer
from structlog.testing import capture_logs

from flightmode.cli.commands import first_aid as command
from flightmode.errors import FirstAidFailed, FirstAidUnknown, NotConfirmed
from flightmode.model.monitoring.first_aid import RemedyOutcome
from flightmode.model.postgres.postgres_activity import VacuumHorizon
from tests.unit.steward.first_aid_setup import OLD, World


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> World:
    """Connect the command to APIs in this process, whose steward takes a request up at once."""
    made = World(tmp_path)

    async def post(_: str, body: Any) -> None:
        assert (await made.press(*body["remedies"])).status == 202
        with capture_logs():
            await made.round()

    @asynccontextmanager
    async def connected(*_: object) -> AsyncIterator[object]:
        yield SimpleNamespace(get_from_all=made.all, post=post)

    monkeypatch.setattr(command, "operator_client", connected)
    monkeypatch.setattr(command, "load_cluster_dir", lambda _: SimpleNamespace(find_operator_cert=lambda *_: None))
    monkeypatch.setattr("typer.confirm", lambda *_, **__: False)
    return made


def test_it_acts_only_with_consent(world: World, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(FirstAidUnknown):
        command.first_aid(yes=True)
    asyncio.run(world.round())
    command.first_aid(dry_run=True, yes=True)
    assert "Cancel the statement of session 2" in capsys.readouterr().out
    with pytest.raises(NotConfirmed):
        command.first_aid()
    assert world.signalled == []
    capsys.readouterr()
    command.first_aid(yes=True, json=True)
    assert [each["outcome"] for each in json.loads(capsys.readouterr().out)["acts"]] == ["done"]
    command.first_aid()
    assert "No remedy would help now" in capsys.readouterr().out


def test_it_fails_if_the_remedy_did_not_help_or_cannot(world: World) -> None:
    world.outcome = RemedyOutcome.FAILED
    asyncio.run(world.round())
    with pytest.raises(FirstAidFailed, match="did not react"):
        command.first_aid(yes=True)
    world.activity = replace(OLD, horizon=VacuumHorizon("prepared", "x", "shop", OLD.xid_age))
    asyncio.run(world.round())
    with pytest.raises(FirstAidFailed, match="ROLLBACK PREPARED 'x'"):
        command.first_aid(yes=True)


@pytest.mark.parametrize("has_plan", [True, False])
def test_a_vacuum_that_still_runs_is_done_in_part(
    has_plan: bool, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    asyncio.run(world.round())
    seen = asyncio.run(world.seen())
    command.first_aid(yes=True)
    (done,) = asyncio.run(world.seen()).acts
    running = (replace(done, outcome=RemedyOutcome.RUNNING),)
    seen = seen if has_plan else replace(seen, plan=(), acts=running)
    monkeypatch.setattr(command, "fetch_overview", AsyncMock(return_value=seen))
    monkeypatch.setattr(command, "request_remedies", AsyncMock(return_value=True))
    monkeypatch.setattr(command, "wait_for_remedies", AsyncMock(return_value=running))
    command.first_aid(dry_run=True)
    with pytest.raises(typer.Exit) as ended:
        command.first_aid(yes=True)
    assert ended.value.exit_code == 3
