"""What the demo prints at the end."""

from collections import Counter
from collections.abc import Sequence

from rich.console import Console
from rich.table import Table
from rich.text import Text

from flightmode.demo.failure_scenarios import ScenarioResult
from flightmode.demo.load.lost_commit_check import LedgerRow, LedgerVerdict
from flightmode.demo.load.proxied_workload import ClientErrorSummary, ObservedClientError, summarize_errors
from flightmode.demo.restore_dropped_table import ROWS, TableRestoreResult
from flightmode.demo.undo_wrong_update import UndoDemoResult
from flightmode.model.text.plural import format_count

_SHOWN = 10


def print_report(
    console: Console,
    results: list[ScenarioResult],
    verdict: LedgerVerdict,
    brought: TableRestoreResult,
    undone: UndoDemoResult,
) -> None:
    """Print the table of rehearsals, the two mistakes, and the ledger's closing line."""
    console.print(_build_results_table(results))
    lost = ROWS - brought.rows
    restored = f"a dropped table is back after {brought.took_s:.1f} s: {format_count(brought.rows, 'row')}, "
    console.print(Text.assemble(restored, (f"{lost} lost", "bold")))
    console.print(
        f"an UPDATE of {format_count(undone.rows, 'row')} is found in {undone.found_s:.1f} s, "
        f"and undone in {undone.repaired_s:.1f} s"
    )
    console.print(
        Text.assemble(
            f"ledger: {verdict.acknowledged} acknowledged, ",
            (f"{len(verdict.lost)} lost", "bold"),
            f", {verdict.unknown_commit_count} unknown ({verdict.unknown_present} of them committed), ",
            f"{verdict.rejected} refused",
        )
    )
    if verdict.is_consistent:
        console.print("Every acknowledged row is there, once; the accounts add up.", style="green")
        return
    for what, rows in (
        ("LOST", verdict.lost),
        ("TWICE", verdict.duplicates),
        ("NEVER WRITTEN", verdict.phantoms),
        ("ROLLED BACK, BUT PRESENT", verdict.resurrected),
    ):
        if rows:
            console.print(f"{what}: {format_count(len(rows), 'row')}: {_format_first_rows(rows)}", style="red")
    if verdict.imbalance:
        console.print(f"The accounts are off by {verdict.imbalance}.", style="red")


def print_client_errors(console: Console, faults: Sequence[ObservedClientError]) -> None:
    """Print what errors the clients saw during the whole demo, the most frequent first."""
    if not faults:
        console.print("No client saw an error.", style="green")
        return
    if summarize_errors(faults).is_every_outcome_known:
        some = format_count(len(faults), "interrupted transaction")
        console.print(Text.assemble((f"{some} got 40001, which is safe to retry.", "green"), " Nothing else failed."))
        return
    console.print(f"Clients saw {format_count(len(faults), 'error')}, and not only 40001:", style="red")
    kinds = Counter(f"{each.who}, {each.sqlstate or 'connection lost'}: {each.message}" for each in faults)
    for text, count in kinds.most_common(_SHOWN):
        console.print(f"  {count} x {text}", style="red", markup=False, highlight=False)


def _build_results_table(results: list[ScenarioResult]) -> Table:
    """A column for each rehearsal: so it has room on a terminal of 80 columns."""
    table = Table(title="What the writing clients saw", title_justify="left")
    table.add_column(no_wrap=True)
    for each in results:
        table.add_column(each.title + (f" ({each.note})" if each.note else ""), justify="right")
    rows: dict[str, Sequence[str | Text]] = {
        "primary": [f"{each.before} -> {each.after}" for each in results],
        "writes stopped for": [f"{each.write_gap_s:.2f} s" for each in results],
        "standby again after": [f"{each.back_s:.1f} s" for each in results],
        "commits acknowledged": [str(each.acknowledged) for each in results],
        "commits unknown": [str(each.unknown) for each in results],
        "commits refused": [str(each.rejected) for each in results],
    }
    errors = [each.errors for each in results if each.errors is not None]
    if len(errors) == len(results):
        rows |= _format_client_errors(errors)
    for name, cells in rows.items():
        table.add_row(name, *cells)
    return table


def _format_client_errors(seen: list[ClientErrorSummary]) -> dict[str, Sequence[Text]]:
    """What clients behind the proxy were told."""
    return {
        "errors of idle clients": [_format_red_if_nonzero(each.between) for each in seen],
        "rolled back (40001)": [Text(str(each.rolled_back)) for each in seen],
        "unknown (08007)": [_format_red_if_nonzero(each.not_known) for each in seen],
        "other errors": [_format_red_if_nonzero(len(each.others)) for each in seen],
    }


def _format_red_if_nonzero(count: int) -> Text:
    """Format a count that must be zero, in red if it is not."""
    return Text(str(count), style="red" if count else "")


def _format_first_rows(rows: tuple[LedgerRow, ...]) -> str:
    shown = ", ".join(f"client {row.client} no. {row.sequence}" for row in rows[:_SHOWN])
    return shown + (", …" if len(rows) > _SHOWN else "")
