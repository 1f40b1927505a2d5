"""Settings that a damaged file has lost are reported until a person has looked."""

import os
import random
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from flightmode.decide.member_record import _local_warnings
from flightmode.postgres.conf.remove_alter_system_overrides import OverrideRemover
from tests.unit.decide.views import STANDBY, follower


@pytest.mark.parametrize("name", ["postgresql.conf", "postgresql.auto.conf"])
def test_a_later_agent_warns_until_the_copy_is_deleted(tmp_path: Path, name: str) -> None:
    config = Mock(data_dir=tmp_path, uid=os.geteuid(), gid=os.getegid())
    (tmp_path / name).write_text("jit = off\nwork_m\0\0")
    OverrideRemover(config).remove_damaged_lines()
    later, copy = OverrideRemover(config), tmp_path / f"{name}.damaged"
    assert ((tmp_path / name).read_text(), copy.read_text()) == ("jit = off\n", "jit = off\nwork_m")
    later.find_damaged_copies()
    warnings = _local_warnings(follower(server=replace(STANDBY, damaged_conf=later.damaged_copies)))
    assert [each[:5] for each in warnings if str(copy) in each] == ["FM646"]
    copy.unlink()
    later.find_damaged_copies()
    assert later.damaged_copies == ()


def test_no_line_of_random_bytes_stays_and_the_settings_around_them_do(tmp_path: Path) -> None:
    config = Mock(data_dir=tmp_path, uid=os.geteuid(), gid=os.getegid())
    path = tmp_path / "postgresql.auto.conf"
    intact = ["jit = off", "work_mem 4MB  # ours", "app.name='it''s \\' café'", "include 'more.conf'"]
    noise = random.Random(1).randbytes(1 << 16)
    path.write_bytes(b"\n".join([intact[0].encode(), noise, *(line.encode() for line in intact[1:])]))
    OverrideRemover(config).remove_damaged_lines()
    assert [line for line in path.read_text().split("\n") if line.partition("#")[0].strip()] == intact
