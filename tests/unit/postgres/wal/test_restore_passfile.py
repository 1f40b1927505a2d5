"""A new agent samples a standby's WAL before it lets that standby connect (S15)."""

import os
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from structlog.testing import capture_logs

from flightmode.errors import ServerRefusedConnection, ServerSilent
from flightmode.model.postgres.postgres_state import FenceView, PostgresRunState, PostgresView
from flightmode.postgres import server
from flightmode.postgres.health.detect_overridden_settings import SettingsAudit
from flightmode.postgres.system import nonblocking_reads
from flightmode.postgres.system.password_files import OWN
from flightmode.postgres.wal import compare_with_primary, restore_passfile
from tests.unit.decide.views import STANDBY
from tests.unit.postgres.sample_node import CONFIG
from tests.wait import WAIT_S

RECOVERING = ServerRefusedConnection("FATAL:  the database system is starting up", sqlstate="57P03")


class Node(server.PostgresServer):
    """Its PostgreSQL answers with `run`, unless it has a `failure`."""

    now_s = 0.0
    run = PostgresRunState.STANDBY
    following = STANDBY.following
    failure: Exception | None = None
    can_sample = True
    had_file_at_sample: bool | None = None

    async def _run_observe_query(self) -> str:
        assert self.failure is not None
        raise self.failure

    async def _observe_running(self, fence: FenceView) -> PostgresView:
        if self.failure is not None:
            self._mending = AsyncMock(start=Mock())
            return await super()._observe_running(replace(fence, running=True))
        self._looking = Mock()
        await self._audit_settings_if_due()
        self._looking = None
        return replace(STANDBY, run=self.run, following=self.following)

    def take_sample(self, *_: object) -> None:
        if not self.can_sample:
            raise OSError("the disk fails")
        self.had_file_at_sample = self._config.passfile.exists()

    async def has_file_after(self, seconds: float) -> bool:
        self.now_s += seconds
        await self.observe(FenceView(reachable=False))
        return self._config.passfile.exists()


@pytest.fixture
async def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    for secret in OWN.values():
        (tmp_path / secret).write_text("secret")
    config = replace(CONFIG, data_dir=tmp_path, socket_dir=tmp_path, secrets_dir=tmp_path, log=tmp_path / "log")
    made = Node(replace(config, uid=os.getuid(), gid=os.getgid(), peers=()))
    monkeypatch.setattr(restore_passfile, "monotonic", lambda: made.now_s)
    monkeypatch.setattr(compare_with_primary, "take_sample", made.take_sample)
    monkeypatch.setattr(server, "audit_settings", AsyncMock(return_value=SettingsAudit()))
    # This ends the audit after the passwords.
    monkeypatch.setattr("flightmode.postgres.roles.are_roles_intact", Mock(side_effect=OSError))
    for module in (server, nonblocking_reads):
        monkeypatch.setattr(module, "WITHIN_S", WAIT_S)
    yield made
    await made.close()


async def test_the_first_look_samples_and_then_writes(node: Node) -> None:
    assert await node.has_file_after(0)
    assert node.had_file_at_sample is False


async def test_a_server_that_is_not_consistent_may_connect_after_a_wait(node: Node) -> None:
    node.failure = RECOVERING
    assert [await node.has_file_after(each) for each in (60, 4, 1)] == [False, False, True]


@pytest.mark.parametrize(
    ("failure", "answered"),
    [
        (None, "earlier"),
        (RECOVERING, "earlier"),
        (ServerSilent("it hangs"), "earlier"),
        (ServerSilent("it hangs"), ""),
        (ServerRefusedConnection("FATAL:  too many clients", sqlstate="53300"), ""),
        (ServerRefusedConnection("FATAL:  no pg_hba.conf entry", sqlstate="28000"), ""),
        (ServerRefusedConnection("No such file or directory"), ""),
    ],
)
async def test_any_other_server_waits_for_its_sample(node: Node, failure: Exception | None, answered: str) -> None:
    node.failure, node._answered, node.can_sample = failure, answered, False
    assert [await node.has_file_after(60) for _ in range(2)] == [False, False]
    node.failure, node.can_sample = None, True
    assert await node.has_file_after(0)


async def test_a_sample_that_keeps_failing_is_logged_once(node: Node) -> None:
    node.can_sample = False
    with capture_logs() as logs:
        for _ in range(3):
            await node.has_file_after(1)
    assert [each["why"] for each in logs if "sample" in each["event"]] == ["the disk fails"]


async def test_marked_data_gets_the_file_once_it_is_detached(node: Node, tmp_path: Path) -> None:
    (tmp_path / "flightmode.ahead").write_text("0/1")
    assert [await node.has_file_after(60) for _ in range(2)] == [False, False]
    node.following = None
    assert await node.has_file_after(0)


@pytest.mark.parametrize("run", [PostgresRunState.PRIMARY, PostgresRunState.STANDBY])
async def test_a_stand_in_outlives_the_deletion(node: Node, tmp_path: Path, run: PostgresRunState) -> None:
    node.run = run
    assert await node.has_file_after(0)
    (tmp_path / "pgpass").unlink()
    assert await node.has_file_after(1)


async def test_a_failed_write_is_repeated(node: Node, tmp_path: Path) -> None:
    (tmp_path / "rewind").write_text("")
    with capture_logs() as logs:
        assert [await node.has_file_after(1) for _ in range(2)] == [False, False]
    assert sum("password file" in each["event"] for each in logs) == 1
    (tmp_path / "rewind").write_text("secret")
    assert await node.has_file_after(1)


async def test_the_first_look_and_each_audit_write_new_passwords(node: Node, tmp_path: Path) -> None:
    (tmp_path / "pgpass").write_text("outdated")
    for password in ("second", "third"):
        (tmp_path / "rewind").write_text(password)
        node._audited_s = -1e9
        assert await node.has_file_after(0)
        assert password in (tmp_path / "pgpass").read_text()


async def test_a_stopped_server_gets_no_file(node: Node) -> None:
    """A write would create the socket's directory, which only a start makes private."""
    node.run = PostgresRunState.STOPPED
    assert [await node.has_file_after(60) for _ in range(2)] == [False, False]


@pytest.mark.parametrize("can_sample", [True, False])
@pytest.mark.parametrize("is_reload", [True, False])
async def test_an_action_writes_the_file_only_after_a_sample(
    node: Node, monkeypatch: pytest.MonkeyPatch, is_reload: bool, can_sample: bool
) -> None:
    for next_step in ("_rewrite_conf_and_reload", "_write_settings_if_valid"):
        monkeypatch.setattr(node, next_step, AsyncMock(side_effect=ServerSilent("it hangs")))
    node.can_sample = can_sample
    await node.has_file_after(0)
    node._config.passfile.unlink(missing_ok=True)
    with pytest.raises(ServerSilent):
        await (node.apply_settings() if is_reload else node.follow("ams"))
    assert node._config.passfile.exists() == can_sample
