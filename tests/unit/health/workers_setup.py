"""The setup that `test_workers.py` shares with other tests."""

from dataclasses import replace

from flightmode.api.routes.build_status_response import build_cluster_status
from flightmode.api.routes.traffic_reports import TrafficBody
from flightmode.config import parse_config
from flightmode.daemon.api import expected_reporters
from flightmode.health.facts import CustomerEvidence, Heard
from flightmode.model.app.app_report import AppReport, LocalFiles, WorkerReport
from flightmode.model.app.releases import ReleasesRecord
from flightmode.model.monitoring.status import Status
from flightmode.model.traffic.proxy_traffic import ProxyTraffic
from flightmode.parts.app.deploy.api.status import build_app_status
from flightmode.proxy.traffic_report_encoding import encode_report
from tests.unit.config.parsing_setup import GOOD
from tests.unit.views import WALL_S, view

APP = '\n[app]\ncommand = "web"\nrun_once = ["beat"]\nworkers = { mail = "m", beat = "b" }\n'
EXPECTED = replace(expected_reporters(parse_config(GOOD + APP), WALL_S - 9999), apps=(), sites=())


def make_report(mail: str = "running", beat: str = "waiting", why: str = "") -> AppReport:
    workers = (WorkerReport("mail", mail, why=why), WorkerReport("beat", beat, runs_once=True))
    return AppReport("abc-1234", workers, LocalFiles())


HOLDER = make_report(beat="running")


def build_status(
    ams: AppReport | None,
    fra: AppReport | None,
    ago_s: float = 0,
    *,
    is_upgrade: bool = False,
    releases: ReleasesRecord | None = None,
) -> Status:
    """`ago_s` is the age of the report from fra."""
    bodies = (TrafficBody.model_validate_json(encode_report(ProxyTraffic(app=each))) for each in (ams, fra))
    heard = tuple(map(Heard, ("ams", "fra"), (0, ago_s), (each.traffic for each in bodies), strict=False))
    expected = replace(EXPECTED, provisioned_wall_s=WALL_S - 60) if is_upgrade else EXPECTED
    about = view("wit")
    evidence = CustomerEvidence(expected, 99, heard, releases=releases)
    return build_cluster_status(about, None, about.now_s, evidence, {"app": build_app_status(evidence)})
