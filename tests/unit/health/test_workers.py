"""The way from a proxy's report on the workers to findings, alerts, NO-GO and the status."""

from dataclasses import replace

import pytest

from flightmode.alerts.rules.signals import AlertLevel, signals_from_status
from flightmode.api.routes.build_status_response import encode_status, redact_status
from flightmode.cli.output import render_status
from flightmode.cli.terminal import out
from flightmode.health.finding import Finding
from flightmode.model.app.app_report import AppReport, FullLayers, LayerFiles, LayersReport, LocalFiles, WorkerReport
from flightmode.model.app.releases import OrderKind, OrderRequest, ReleaseOrder, ReleasesRecord
from flightmode.model.monitoring.status import Status
from flightmode.parts.dashboard.api.render import render_template
from tests.unit.health.workers_setup import HOLDER, build_status, make_report

WITHOUT_LEASE = replace(HOLDER, workers=(HOLDER.workers[0], WorkerReport("beat", "running")))


def list_codes(status: Status) -> list[str]:
    ours = (each for each in status.findings if "FM846" <= each.code <= "FM852" or each.code in ("FM886", "FM887"))
    return [f"{each.level} {each.code} {each.node}" for each in ours]


@pytest.mark.parametrize(
    ("ams", "fra", "expected"),
    [
        (HOLDER, make_report(), []),
        (make_report(beat="starting"), make_report("starting"), []),
        (AppReport(), replace(make_report("stopped", "stopped"), release=""), []),
        (HOLDER, make_report("crashing"), ["alarm FM846 fra"]),
        (make_report(beat="crashing"), make_report(), ["alarm FM846 ams"]),
        (HOLDER, make_report("stopped"), ["alarm FM847 fra"]),
        (make_report(), make_report(), ["alarm FM848 None"]),
        (make_report(), make_report(beat="stopped"), ["alarm FM847 fra", "alarm FM848 None"]),
        (HOLDER, HOLDER, ["warning FM852 None"]),
        (HOLDER, WITHOUT_LEASE, ["warning FM852 None"]),
        (make_report(), WITHOUT_LEASE, []),
        (HOLDER, None, ["warning FM849 fra"]),
        (HOLDER, AppReport(), ["warning FM849 fra"]),
        (HOLDER, replace(make_report("waiting"), is_held=True), ["warning FM849 fra"]),
        (HOLDER, AppReport("abc-1234"), ["warning FM849 fra"]),
        (HOLDER, AppReport(problem="no /proc"), ["warning FM849 fra"]),
        (HOLDER, make_report("paused"), []),
        (make_report("paused", "running"), make_report("paused"), ["alarm FM848 None"]),
        (make_report(beat="paused"), make_report(), ["alarm FM848 None"]),
        (HOLDER, make_report("dreaming"), ["warning FM849 fra"]),
        (HOLDER, make_report(why="was killed"), ["warning FM850 fra"]),
        (HOLDER, replace(make_report(), files=LocalFiles(3, 9, "/m")), ["warning FM851 fra"]),
        (HOLDER, replace(make_report(), layers=LayersReport()), []),
        (HOLDER, replace(make_report(), layers=LayersReport((LayerFiles("a", LocalFiles(3)),))), ["warning FM886 fra"]),
        (HOLDER, replace(make_report(), layers=LayersReport(full=FullLayers(81, "a", "/b", 9))), ["warning FM887 fra"]),
        (
            HOLDER,
            replace(make_report(), layers=LayersReport(restarted=FullLayers(99, "a", "/b", 9))),
            ["warning FM887 fra"],
        ),
    ],
)
def test_status_names_each_trouble(ams: AppReport, fra: AppReport | None, expected: list[str]) -> None:
    assert list_codes(build_status(ams, fra)) == expected


def test_a_silent_machine_is_unknown_and_its_last_report_does_not_count() -> None:
    status = build_status(make_report(), HOLDER, ago_s=21, is_upgrade=True)
    assert list_codes(status) == ["alarm FM848 None", "warning FM849 fra"]


def test_an_older_flightmode_is_unknown_but_no_finding_during_an_upgrade() -> None:
    status = build_status(HOLDER, None, is_upgrade=True)
    assert list_codes(status) == []
    assert status.app is not None
    assert {each.state for each in status.app[1].workers} == {"unknown"}


def test_work_that_stops_is_an_alarm_but_a_move_is_over_before_it_rings() -> None:
    findings = tuple(Finding(f"FM{number}") for number in range(846, 852))
    signals = signals_from_status(Status(findings=findings))
    assert [each.level for each in signals] == [AlertLevel.ALARM] * 3 + [AlertLevel.WARNING] * 3
    assert signals[2].after_s / 2 > 130


def test_the_terminal_and_the_dashboard_show_each_machine_but_not_to_strangers() -> None:
    status = build_status(replace(HOLDER, release="<b>\x1b"), make_report("crashing"))
    with out.capture() as captured:
        out.print(render_status(encode_status(status)))
    assert "fra: release abc-1234; mail crashing; beat waiting (runs once)" in captured.get()
    page = render_template("application", status=status)
    assert "mail: crashing" in page
    assert "<b>" not in page
    assert redact_status(status).app is None


@pytest.mark.parametrize(("kind", "expected"), [(OrderKind.DEPLOY, []), (OrderKind.CATCH_UP, ["alarm FM848 None"])])
def test_a_paused_worker_is_no_alarm_while_its_deploy_runs(kind: OrderKind, expected: list[str]) -> None:
    releases = ReleasesRecord(order=ReleaseOrder(OrderRequest("1", kind), "jo", 0.0))
    assert list_codes(build_status(make_report(beat="paused"), make_report(), releases=releases)) == expected
