"""What the stewards have measured reaches `status` and `preflight` through the nodes' APIs."""

import time
from pathlib import Path

import pytest

from flightmode.model.monitoring.resource_limits import LimitGauge, LimitKind, LimitMeasurements, LimitsReport
from flightmode.store import codec, keys
from flightmode.store.port import Put
from tests.contract.cli_over_https_setup import Nodes
from tests.unit.commands import flightmode as run_command


def test_status_and_preflight_name_what_is_nearly_used_up(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    used = {"limits": ("", LimitKind.SEQUENCE), "files-fra": ("fra", LimitKind.INODES)}
    with Nodes(tmp_path) as nodes:
        wall_s = max(time.time(), nodes.faces["ams"].wall_s())
        for name, (node, kind) in used.items():
            report = LimitsReport(node, wall_s, LimitMeasurements((LimitGauge(kind, "", "them", 98, 100),)))
            nodes.write(Put(keys.duty_report("main", name), codec.dump(report)))
        status = run_command(capsys, "status", "--json", "--config", nodes.toml).json
        words = ("preflight", "--until", "1 day", "--json", "--config", nodes.toml)
        lines = run_command(capsys, *words).json["checks"]
    found = {(each["code"], each["node"], each["level"]) for each in status["findings"]}
    assert {("FM981", None, "warning"), ("FM982", "fra", "alarm")} <= found
    assert not status["green"]
    remedies = {each["remedy"] for each in lines if each["name"] == "limits" and not each["go"]}
    assert remedies == {f"flightmode explain {code}" for code in ("FM981", "FM982", "FM988")}
