"""A staging copy starts with the programs of its own major."""

from pathlib import Path

import pytest

from flightmode.daemon.staging_runner import bin_dir_for_data


@pytest.mark.parametrize(("given", "used"), [("postgresql-18", "postgresql-15"), ("pg-debian12", "pg-debian12")])
def test_only_programs_that_exist_replace_those_of_the_unit(tmp_path: Path, given: str, used: str) -> None:
    (tmp_path / "PG_VERSION").write_text("15\n")
    for name in {given, used}:
        (tmp_path / name / "bin").mkdir(parents=True)
        (tmp_path / name / "bin" / "postgres").touch()
    assert bin_dir_for_data(tmp_path, tmp_path / given / "bin") == tmp_path / used / "bin"
