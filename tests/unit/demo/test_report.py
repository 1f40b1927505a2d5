"""What a demo prints at its end."""

from io import StringIO

from rich.console import Console

from flightmode.demo.failure_scenarios import KILL, PARTITION, POWER, SWITCHOVER, ScenarioResult
from flightmode.demo.final_report import print_client_errors, print_report
from flightmode.demo.load.lost_commit_check import LedgerVerdict, WriteGap
from flightmode.demo.load.proxied_workload import ClientErrorSummary, ObservedClientError
from flightmode.demo.restore_dropped_table import ROWS, TableRestoreResult
from flightmode.demo.undo_wrong_update import UndoDemoResult


def test_all_of_it_can_be_read_on_a_terminal_of_80_columns() -> None:
    seen = ClientErrorSummary(0, 17, 12, ("connection lost: by mistake",))
    times = (0.0, 120.0, WriteGap(0.0, 1.73), 112.1)
    results = [
        ScenarioResult(each.title, "ams", "fra", *times, 12345, 16, 17, "fenced itself", seen)
        for each in (SWITCHOVER, KILL, POWER, PARTITION)
    ]
    said = StringIO()
    verdict = LedgerVerdict(99, 70, 17, 4, 8, (), (), (), ())
    print_report(
        Console(file=said, width=80),
        results,
        verdict,
        TableRestoreResult(ROWS, 9.0),
        UndoDemoResult(7, 1.0, 8.0),
    )
    text = said.getvalue()
    assert "…" not in text
    for cell in ("ams -> fra", "1.73 s", "112.1 s", "12345", "12"):
        assert text.count(f" {cell} ") >= 4, cell


def test_each_kind_of_error_is_named_once() -> None:
    said = StringIO()
    print_client_errors(
        Console(file=said, width=80),
        [ObservedClientError(1.0, "writer", "08007", "in [doubt]")] * 2,
    )
    assert said.getvalue().splitlines() == [
        "Clients saw 2 errors, and not only 40001:",
        "  2 x writer, 08007: in [doubt]",
    ]


def test_a_rollback_after_a_crash_is_counted_as_safe_to_retry() -> None:
    said = StringIO()
    print_client_errors(
        Console(file=said, width=120),
        [ObservedClientError(1.0, "writer", "40001", "rolled back")] * 2,
    )
    assert said.getvalue().startswith("2 interrupted transactions got 40001, which is safe")
