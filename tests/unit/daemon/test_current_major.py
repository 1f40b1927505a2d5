"""An agent uses the programs of its data's major, and copies with those of the cluster's."""

import os
import pwd
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.config import Config, parse_config
from flightmode.daemon import factories
from flightmode.daemon.agent_process.adapters_by_major_version import CurrentMajor
from flightmode.daemon.factories import ConfigReloader, postgres_config
from flightmode.model.postgres.major_upgrade import MajorUpgradeRecord, UpgradePhase
from flightmode.model.postgres.postgres_state import FenceView
from flightmode.postgres.datadir import initdb_clone_rewind
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import password_files
from tests.unit.views import STATE

PROGRAMS = ("postgres", "initdb", "pg_basebackup", "pg_controldata", "pg_receivewal", "pg_rewind")
DONE = MajorUpgradeRecord("u", "me", UpgradePhase.DONE, 4, "ams", "fra", 15, 18, "1", 9.0, 0.0, new_identifier="7001")


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Config:
    """The file says 15, the data is of 15, and programs of 15 and 18 are installed."""
    monkeypatch.setattr(factories, "look_up_system_user", lambda _: pwd.getpwuid(os.getuid()))
    for major in (15, 18):
        home = tmp_path / f"postgresql-{major}" / "bin"
        home.mkdir(parents=True)
        for name in PROGRAMS:
            (home / name).write_text(f"#!/bin/sh\necho 'postgres (PostgreSQL) {major}.1'\n")
            (home / name).chmod(0o755)
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "PG_VERSION").write_text("15\n")
    text = """
        [cluster]
        name = "main"
        postgres_major = 15
        [nodes]
        ams.host = "127.0.0.2"
        fra.host = "127.0.0.3"
        wit = { host = "127.0.0.4", kind = "witness" }
        [postgres]
        data_dir = "data"
        bin_dir = "postgresql-15/bin"
        user = "nobody"
    """
    return parse_config(text, base=tmp_path)


def adapters(config: Config) -> CurrentMajor:
    current = CurrentMajor(config, "fra", ConfigReloader(lambda: config, config, "fra"))
    current.state = lambda: replace(STATE, upgrade=DONE)
    return current


@pytest.mark.parametrize(("data", "major"), [("18", 18), ("17", 15), ("", 15)])
def test_the_data_decides_if_its_programs_are_there(config: Config, tmp_path: Path, data: str, major: int) -> None:
    (tmp_path / "data" / "PG_VERSION").write_text(data)
    found = postgres_config(config, "fra")
    assert (found.pg_major, found.bin_dir.parent.name) == (major, f"postgresql-{major}")


async def test_a_running_agent_follows_the_exchange_of_its_directory(config: Config, tmp_path: Path) -> None:
    current = adapters(config)
    await current.observe(FenceView(reachable=True))
    assert current.config.pg_major == 15
    (tmp_path / "data" / "PG_VERSION").write_text("18\n")
    await current.observe(FenceView(reachable=True))
    assert current.config.pg_major == 18


async def test_settings_that_were_reloaded_reach_the_new_major(config: Config, tmp_path: Path) -> None:
    edited = config.postgres.model_copy(update={"parameters": {"work_mem": "77MB"}})
    reread = ConfigReloader(lambda: config.model_copy(update={"postgres": edited}), config, "fra")
    current = CurrentMajor(config, "fra", reread)
    current.state = lambda: replace(STATE, upgrade=DONE)
    reread()
    (tmp_path / "data" / "PG_VERSION").write_text("18\n")
    await current.observe(FenceView(reachable=True))
    assert (current.config.pg_major, dict(current.config.parameters)["work_mem"]) == (18, "77MB")


async def test_old_data_is_replaced_with_the_new_programs(config: Config, monkeypatch: pytest.MonkeyPatch) -> None:
    used: list[int] = []

    async def clone(with_: PostgresConfig, _: str, judge: object) -> None:
        used.append(with_.pg_major)

    monkeypatch.setattr(initdb_clone_rewind, "clone", clone)
    monkeypatch.setattr(password_files, "write_pgpass", lambda _: False)
    await adapters(config).clone("ams")
    assert used == [18]


@pytest.mark.parametrize("replaced", [True, False])
async def test_leftover_data_of_another_major_does_not_choose_the_programs_for_good(
    config: Config, tmp_path: Path, replaced: bool
) -> None:
    """The cluster has never had an upgrade.  A copy replaces the data, or a person removes it."""
    version = tmp_path / "data" / "PG_VERSION"
    version.write_text("18\n")
    current = adapters(config)
    current.state = lambda: STATE
    await current.observe(FenceView(reachable=True))
    version.unlink()
    if replaced:
        version.write_text("15\n")
    await current.observe(FenceView(reachable=True))
    assert current.config.pg_major == 15


async def test_old_data_without_its_programs_does_not_end_the_agent(config: Config, tmp_path: Path) -> None:
    (tmp_path / "data" / "PG_VERSION").write_text("14\n")
    current = adapters(config)
    await current.observe(FenceView(reachable=True))
    assert current.config.pg_major == 15


def test_a_bin_dir_without_a_version_is_not_taken_for_another_major(config: Config, tmp_path: Path) -> None:
    shutil.move(tmp_path / "postgresql-15", tmp_path / "own")
    own = config.postgres.model_copy(update={"bin_dir": tmp_path / "own" / "bin"})
    (tmp_path / "data" / "PG_VERSION").write_text("18\n")
    assert postgres_config(config.model_copy(update={"postgres": own}), "fra").pg_major == 15
