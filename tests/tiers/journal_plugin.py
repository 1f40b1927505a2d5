"""A pytest plugin that writes a journal, and leaves out the tests that have a result in it."""

import json
import time
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.tiers import checkout, durations, journal, shards
from tests.tiers.journal import FAILED, PASSED, SKIPPED
from tests.tiers.marks import CORE, file_of

_CHECK_EVERY_S = 5.0
"""A look at the checkout costs more than most tests. Each new file and each failure gets one too."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--journal", help="append the results to this file")
    parser.addoption("--fingerprint", help="stop when the checkout no longer has it")
    parser.addoption("--leave-out", help="a JSON list of the tests that need not run")
    parser.addoption("--shard", type=shards.parse_shard, help="run only this share of the tests")


def pytest_configure(config: pytest.Config) -> None:
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(_Recorder(config))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    # Not from the journal: a worker that replaces a crashed one must collect the same tests.
    done = set(json.loads(Path(config.option.leave_out).read_text()))
    if config.option.shard:
        tiers = {item.nodeid: str(dict(item.user_properties).get("tier", CORE)) for item in items}
        done |= tiers.keys() - shards.select_tests(config.option.shard, tiers, durations.recorded())
    config.hook.pytest_deselected(items=[item for item in items if item.nodeid in done])
    items[:] = [item for item in items if item.nodeid not in done]


class _Recorder:
    """Runs in pytest's main process, to which the workers report."""

    def __init__(self, config: pytest.Config) -> None:
        self._journal = Path(config.option.journal)
        self._root, self._fingerprint = config.invocation_params.dir, config.option.fingerprint
        self._reports: dict[str, list[pytest.TestReport]] = {}
        self._files: set[str] = set()
        self._checked_s = time.monotonic()

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        journal.append(self._journal, ["collected", [item.nodeid for item in session.items]])

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids: Sequence[str]) -> None:
        journal.append(self._journal, ["collected", list(ids)])

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if not report.passed:
            journal.append(self._journal, ["result", report.nodeid, report.outcome, _why(report)])

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        if file_of(nodeid) not in self._files or time.monotonic() - self._checked_s > _CHECK_EVERY_S:
            self._files.add(file_of(nodeid))
            self._check()
        journal.append(self._journal, ["began", nodeid], durably=False)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Record a failure at once, and any other result only when the teardown is over."""
        reports = self._reports.setdefault(report.nodeid, [])
        reports.append(report)
        if report.failed or report.when == "teardown":
            about = (dict(report.user_properties).get("tier", ""), sum(each.duration for each in reports))
            journal.append(self._journal, ["result", report.nodeid, *_result(reports), *about], durably=False)
        if report.failed:
            self._check()
        if report.when == "teardown":
            del self._reports[report.nodeid]

    def pytest_sessionfinish(self) -> None:
        if checkout.fingerprint(self._root) == self._fingerprint:
            journal.append(self._journal, ["checked"])

    def _check(self) -> None:
        if checkout.fingerprint(self._root) != self._fingerprint:
            pytest.exit("the checkout has changed")
        journal.append(self._journal, ["checked"])
        self._checked_s = time.monotonic()


def _result(reports: Sequence[pytest.TestReport]) -> tuple[str, str]:
    """The result of a test with these phases, and the reason for it."""
    for result in (FAILED, SKIPPED):
        for report in reports:
            if report.outcome == result:
                return result, _why(report)
    return (PASSED, "") if any(each.when == "call" for each in reports) else (SKIPPED, "it was not called")


def _why(report: pytest.TestReport | pytest.CollectReport) -> str:
    if isinstance(report.longrepr, tuple):
        return report.longrepr[2].removeprefix("Skipped: ")
    return report.longreprtext
