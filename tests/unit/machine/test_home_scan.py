"""Tests which files in the application's home count as data."""

import os
from pathlib import Path

from flightmode.machine.home_scan import Scan, scan_home
from tests.unit.machine.scan_setup import SQLITE, write_files


def test_caches_sockets_logs_and_schedules_are_no_data(tmp_path: Path) -> None:
    write_files(tmp_path, SQLITE, "celerybeat-schedule", "beat-schedule.db", ".cache/pip/a.db")
    write_files(tmp_path, b"x", ".bash_history", ".config/a/b", "app.log.1", "gunicorn.pid")
    write_files(tmp_path, b"x", "django_cache/a", "media/CACHE/b", "c/CACHEDIR.TAG", "c/d", "tmp/e")
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "link").symlink_to("/usr")
    assert scan_home(tmp_path) == Scan()


def test_uploads_are_counted_without_their_names(tmp_path: Path) -> None:
    write_files(tmp_path, b"xy", "media/anna/passport.jpg", "media/schedule.pdf", "export.csv")
    assert scan_home(tmp_path) == Scan(3, 6, f"{tmp_path}/media")


def test_an_sqlite_file_is_known_by_its_content_even_if_it_is_hidden(tmp_path: Path) -> None:
    write_files(tmp_path, SQLITE, ".local/share/state")
    assert scan_home(tmp_path) == Scan(1, 16, f"{tmp_path}/.local/share/state", has_sqlite=True)


def test_the_scan_is_bounded_and_says_so(tmp_path: Path) -> None:
    write_files(tmp_path, b"x", *(f"media/{number}" for number in range(20)))
    scan = scan_home(tmp_path, most_entries=10)
    assert (scan.count, scan.is_partial) == (9, True)
