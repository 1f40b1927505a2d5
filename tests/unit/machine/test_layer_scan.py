"""Tests which files in a container's layer count as data.  tests/integration/test_run_image.py has real containers."""

import os
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from flightmode.config import parse_config
from flightmode.machine.layer_scan import MOST_ENTRIES, ContainerLayer, count_data, list_layers
from flightmode.parts.app.machines import run_image
from flightmode.parts.app.workers.provision.monitoring import build_layer_scan_settings
from tests.unit.machine.scan_setup import SQLITE, write_files
from tests.unit.provision.plan_setup import TEXT
from tests.wait import until_blocking

DIFF = "overlay/1/diff"
IMAGE = '\n[app.image]\ndisposable_volumes = ["/app/thumbs/", "/app/rates.json"]\n'


def count(layer: Path, started_wall_s: float = 0.0, most_entries: int = MOST_ENTRIES) -> dict[str, Any]:
    settings = build_layer_scan_settings(parse_config(TEXT + IMAGE))
    return count_data(ContainerLayer(layer, 1, "", started_wall_s), settings, most_entries)


def test_an_ordinary_day_leaves_no_data(tmp_path: Path) -> None:
    root = tmp_path / DIFF
    write_files(root, b"x", "app/__pycache__/a.pyc", "app/gunicorn.pid", "run/a", "tmp/a", "var/log/a", "app/a.log")
    write_files(root, b"x", "root/.cache/a", "root/.config/a", "etc/a.conf", "app/thumbs/a/b.jpg", "app/rates.json")
    write_files(root, SQLITE, "app/celerybeat-schedule", "app/celerybeat-schedule-wal")
    logs = ("nohup.out", "uwsgi.err", "error_log", "log.txt", "a.log.2027-01-09_13", "a.log-20270109.gz", "a.log.zip")
    write_files(root / "app", b"x", *logs, "flask_session/2029240f")
    write_files(root / "prometheus", b"x", "counter_7.db", "histogram_7.db", "gauge_livesum_7.db")
    write_files(root, b"x", "var/lib/logrotate/status")
    write_files(tmp_path, b"x", "outside/a")
    (root / "app/link").symlink_to(tmp_path / "outside")
    os.mkfifo(root / "app/pipe")
    assert count(tmp_path) == {"count": 0, "size_bytes": 0, "example": "", "has_sqlite": False, "is_partial": False}


def test_uploads_count_after_the_start_and_without_their_names(tmp_path: Path) -> None:
    write_files(tmp_path / DIFF, b"xy", "app/media/anna/passport.jpg", "app/media/ben/a.jpg", "app/thumbs2/a.jpg")
    assert count(tmp_path, time.time() + 1)["count"] == 0
    files = count(tmp_path)
    assert (files["count"], files["size_bytes"], files["example"]) == (3, 6, "/app/media")


def test_the_working_directory_is_never_named_as_a_whole(tmp_path: Path) -> None:
    write_files(tmp_path, b'{"process": {"cwd": "/app"}}', "overlay-containers/1/userdata/config.json")
    write_files(tmp_path / DIFF, b"x", "app/state.json", "app/totals.csv")
    assert count(tmp_path)["example"] == "/app/state.json"


def test_a_database_counts_if_only_its_wal_has_changed_since_the_start(tmp_path: Path) -> None:
    write_files(tmp_path / DIFF, SQLITE, "app/.state")
    started_wall_s = (tmp_path / DIFF / "app/.state").stat().st_ctime
    while not count(tmp_path, started_wall_s)["count"]:
        assert time.time() < started_wall_s + 5
        write_files(tmp_path / DIFF, b"x", "app/.state-wal")
    assert count(tmp_path, started_wall_s)["example"] == "/app/.state"


def test_the_scan_is_bounded_in_entries_and_depth_and_says_so(tmp_path: Path) -> None:
    write_files(tmp_path / DIFF, b"x", *(f"media/{number}" for number in range(20)))
    files = count(tmp_path, most_entries=10)
    assert (files["count"], files["is_partial"]) == (9, True)
    write_files(tmp_path / DIFF, b"x", "d/" * 100 + "a")
    files = count(tmp_path)
    assert (files["count"], files["is_partial"]) == (20, True)


@pytest.mark.parametrize("is_web_server", [True, False])
def test_a_slow_start_leaves_no_data(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_web_server: bool) -> None:
    monkeypatch.setattr(run_image, "_START_POLL_S", 0.01)
    area = tmp_path / "layers"
    area.mkdir()
    proof = tmp_path / "started"

    def count_after(start_s: float) -> int:
        (layer,) = list_layers(area, start_s)
        return int(count(layer.directory, layer.started_wall_s)["count"])

    with ThreadPoolExecutor(1) as thread, run_image.open_layer(area) as directory, socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        write_files(directory / DIFF, b"x", "app/locale/de.mo")
        os.utime(directory, (0, time.time() - 600))
        assert count_after(60) == 1
        awaited = (None, server.getsockname()[1]) if is_web_server else (proof, None)
        touching = thread.submit(run_image.touch_until_started, directory, *awaited)
        until_blocking(lambda: count_after(60) == 0, "the start's files don't count")
        assert not touching.done()
        server.listen()
        proof.touch()
        touching.result(30)
        assert count_after(-60) == 1
