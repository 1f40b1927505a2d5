"""When the agent writes pg_hba.conf again."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.postgres import settings
from flightmode.postgres.conf.hba import HbaFile
from flightmode.process import durable_write
from tests.unit.postgres.sample_node import CONFIG


def test_a_running_server_gets_back_a_rule_that_its_file_has_lost(tmp_path: Path) -> None:
    access = HbaFile(replace(CONFIG, data_dir=tmp_path))
    lines = settings.render_hba(access.config, admit=True).splitlines(keepends=True)
    access.path.write_text("".join(lines))
    assert not access.waits()
    access.path.write_text("".join(each for each in lines if settings.READERS not in each))
    assert access.waits()


def test_the_map_of_users_comes_with_the_rules_that_need_it(tmp_path: Path) -> None:
    """A server can be closed to clients before its rules are looked at."""
    access = HbaFile(replace(CONFIG, data_dir=tmp_path, uid=os.getuid(), gid=os.getgid()))
    access.write(admit=False)
    assert settings.RESTORER in (tmp_path / settings.IDENT).read_text()


def test_a_rewrite_admits_clients_at_every_moment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The agent looks at the file while a slow disk syncs its directory."""
    access = HbaFile(replace(CONFIG, data_dir=tmp_path, uid=os.getuid(), gid=os.getgid()))
    access.write(admit=True)
    os.utime(access.path, (1000, 1000))
    seen: list[bool] = []
    monkeypatch.setattr(durable_write, "sync_directory", lambda _: seen.append(access.admits_clients(1001)))
    access._write_unchecked_rules()
    access._apply_or_revert_rules({})
    assert seen == [True, True]
