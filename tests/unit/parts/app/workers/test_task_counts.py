"""The way of the workers' failed tasks from their log into the proxy's report, and what counts against a release."""

import json
from pathlib import Path

import pytest

from flightmode.machine.count_tasks import count_tasks, parse_run
from flightmode.model.app import app_paths, task_counts
from flightmode.model.app.task_counts import TaskReport
from flightmode.parts.app.deploy.rules.task_comparison import find_failing_tasks
from tests.unit.parts.app.workers.application_setup import FakeRoot

FAILS = "[ERROR/ForkPoolWorker-1] Task shop.mail[5e1f] raised unexpected: "


def report_tasks(root: Path, line: str, *, first_s: int = 0, is_for_this_switch: bool = True) -> TaskReport | None:
    """The line is logged each second, from `first_s` after the switch.  The report is from 30 s after it."""
    machine = FakeRoot(root)
    switched_s = (root / app_paths.CURRENT[1:]).lstat().st_mtime - (0 if is_for_this_switch else 100)
    runs = [parse_run(line, switched_s + second) for second in range(first_s, 30)]
    result = count_tasks(
        lambda since_s, until_s: [run for run in runs if run and since_s <= run.wall_s < until_s],
        switched_s,
        switched_s + 30,
        {},
    )
    machine.write(task_counts.RESULT, json.dumps({"at_s": machine.watcher.read_uptime_s(), **result}))
    return machine.watcher.read_report().tasks


@pytest.mark.parametrize(
    ("exception", "first_s", "is_told", "is_tried"),
    [
        ("KeyError('ConnectionError(')", 0, True, True),
        ("ReadTimeout('payments')", 0, True, False),
        ("SMTPServerDisconnected()", 0, True, False),
        ("KeyError('id')", -60, False, False),
        ("KeyError('id')", 22, False, False),
    ],
)
def test_only_lasting_new_failures_of_the_code_get_a_trial(
    tmp_path: Path, exception: str, first_s: int, *, is_told: bool, is_tried: bool
) -> None:
    reports = [report_tasks(tmp_path, FAILS + exception, first_s=first_s)]
    found = [bool(find_failing_tasks(reports, "r2", for_trial=for_trial)) for for_trial in (False, True)]
    assert found == [is_told, is_tried]


def test_the_counts_of_an_earlier_switch_are_not_reported(tmp_path: Path) -> None:
    assert report_tasks(tmp_path, f"{FAILS}KeyError()", is_for_this_switch=False) is None


@pytest.mark.parametrize(
    "line",
    [
        "12:00:00 default: shop.contact('Task shop.mail[1] raised unexpected: x') (5e1f)",
        "12:00:00 default: shop.contact(text='): exception raised while executing (shop.mail)') (5e1f)",
        "[INFO/ForkPoolWorker-1] Task shop.contact[5e1f] retry: Retry in 1s: KeyError('Task a[1] succeeded in 1s')",
    ],
)
def test_a_visitor_s_text_in_a_job_s_arguments_is_no_run(line: str) -> None:
    assert parse_run(line, 0.0) is None
