"""When the scan restarts a container that has filled the layers' space."""

import os
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from flightmode.config import parse_config
from flightmode.machine import layer_scan
from flightmode.parts.app.workers.provision.monitoring import build_layer_scan_settings
from tests.unit.machine.scan_setup import write_files
from tests.unit.provision.plan_setup import TEXT

WEB = "flightmode-app.service"


@pytest.mark.parametrize(
    ("unit", "other_file", "is_restarted"),
    [
        (WEB, "tmp/a", True),
        (WEB, "app/media/a.jpg", False),
        pytest.param(WEB, "d/" * 40 + "a.jpg", False, id="too-deep-to-check"),
        ("flightmode-job@nightly.service", "tmp/a", False),
    ],
)
def test_a_restart_discards_neither_data_nor_a_job(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, unit: str, other_file: str, is_restarted: bool
) -> None:
    layer = layer_scan.ContainerLayer(tmp_path / "layers/7.0.a", 7, unit, 0.0)
    write_files(layer.directory / "overlay/1/diff", os.urandom(2**16), "app/debug.log", other_file)
    full_space = SimpleNamespace(f_blocks=32, f_frsize=4096, f_bavail=0, f_files=32, f_favail=20)
    monkeypatch.setattr(os, "statvfs", lambda _: full_space)
    monkeypatch.setattr(layer_scan, "list_layers", lambda *_: [layer])
    settings = replace(build_layer_scan_settings(parse_config(TEXT)), containers_dir=str(tmp_path))
    result = layer_scan.scan_layers(settings, None, 1000.0)
    assert (result["full"]["pid"], result["restart"] is not None) == (7, is_restarted)
