"""The steward of a test's cluster publishes nothing that is a concern in a later year."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from hosts import ageless

PROGRAM = """
from datetime import UTC, datetime
from flightmode.health.judge_reports import judge_reports
from flightmode.health.machine_load_history import MachineReadings
from flightmode.health.reported_facts import ReportedFacts
from flightmode.model.traffic.app_machine_updates import AppMachineUpdates, SystemUpdates
from flightmode.store import codec

node = MachineReadings("ams", 1.0, 1, 1, 1, updates=2, due_since_wall_s=1.0, system="Debian 12", postgres_major=15)
app = AppMachineUpdates("web", SystemUpdates("Debian 13", updates=2), 1.0)
facts = ReportedFacts(
    wall_s=datetime(2040, 1, 1, tzinfo=UTC).timestamp(),
    machines=["ams"],
    readings={"ams": codec.load(MachineReadings, codec.dump(node))},
    app_updates=[codec.load(AppMachineUpdates, codec.dump(app))],
    pace=None,
)
print(*sorted(finding.code for finding in judge_reports(facts) if finding.is_concern))
"""


def list_concerns_in_2040(verb: str, environment: dict[str, str]) -> list[str]:
    return subprocess.check_output([sys.executable, "-c", PROGRAM, verb], env=environment, text=True).split()


@pytest.mark.parametrize(
    ("verb", "codes"), [("steward", []), ("status", ["FM890", "FM890", "FM891", "FM891", "FM892"])]
)
def test_only_a_steward_is_ageless(verb: str, codes: list[str]) -> None:
    assert list_concerns_in_2040(verb, dict(os.environ)) == codes


def test_the_files_for_a_host_have_the_same_effect(tmp_path: Path) -> None:
    (module_path, source), (_, drop_in) = ageless.render_host_files().items()
    assert f"PYTHONPATH=/{Path(module_path).parent} " in drop_in
    (tmp_path / Path(module_path).name).write_text(source)
    search_path = os.environ["PYTHONPATH"].replace(str(ageless.DIRECTORY), str(tmp_path))
    assert list_concerns_in_2040("steward", os.environ | {"PYTHONPATH": search_path}) == []
