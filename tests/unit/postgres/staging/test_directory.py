"""What stays in a staging copy's directory."""

from pathlib import Path

from flightmode.parts.staging.postgres.chown_and_empty_directory import empty_directory, keep_only_data


def test_only_the_storage_of_postgres_stays(tmp_path: Path) -> None:
    for name in ("base", "global", "pg_wal", "pg_log", "log", "conf.d"):
        (tmp_path / name).mkdir()
    for name in ("PG_VERSION", "pg_hba.conf", "postgresql.auto.conf", "server.key"):
        (tmp_path / name).touch()
    keep_only_data(tmp_path)
    assert {each.name for each in tmp_path.iterdir()} == {"base", "global", "pg_wal", "PG_VERSION"}


def test_emptying_follows_no_link(tmp_path: Path) -> None:
    home, other = tmp_path / "copy", tmp_path / "production"
    for each in (home, other):
        each.mkdir()
    (other / "postmaster.pid").touch()
    (home / "data").symlink_to(other)
    empty_directory(home)
    assert list(home.iterdir()) == []
    assert (other / "postmaster.pid").exists()
