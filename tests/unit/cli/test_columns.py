"""Every screen fits 80 columns, and its commands can still be copied."""

import re
import time
from collections.abc import Callable, Iterator
from importlib.resources import files
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest
import typer
from hypothesis import given
from hypothesis import strategies as st
from rich.cells import cell_len
from rich.text import Text

from flightmode.api.routes.build_status_response import build_cluster_status, encode_status
from flightmode.cli.commands import backup, changes, check, failover, provision, staging
from flightmode.cli.line_wrap import wrap_line
from flightmode.cli.main import app, exit_with_error
from flightmode.cli.output import out, print_json, render_decision, render_status
from flightmode.cli.preflight_report import checks_json, format_upcoming_time, show_checks
from flightmode.cli.progress import make_progress_printer
from flightmode.cli.terminal import FoldedRenderable
from flightmode.errors import RequestWrong
from flightmode.health.finding import advise
from flightmode.health.preflight import FlightCheck
from flightmode.model.hosts.provision_progress import ProvisionProgress
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.wal_transaction_summary import ObjectChange, TransactionId, TransactionSummary
from flightmode.operations.runbook_lookup import read_runbook_page
from flightmode.parts.undo.changes.ranking import ChangesQuery
from flightmode.parts.undo.operations.find_wal_transactions import ChangesResult
from flightmode.provision.plan import HostPlan, ProvisionStep
from tests.unit.commands import flightmode
from tests.unit.statuses import status_of
from tests.unit.views import NOW_S, view

pytestmark = pytest.mark.usefixtures("wrapping")
Capsys = pytest.CaptureFixture[str]

NODE = "db-amsterdam-production-01"
WHY = (
    "in database shop_production on web-frankfurt-02, 412 of 530 transactions failed in the last "
    'minute: invalid page in block 18233 of relation base/16384/24601 (SQLSTATE XX001), "注文" END'
)
COMMAND = "flightmode node replace fra --config /home/jo/shop/cluster/flightmode.toml"
TOO_WIDE = "runuser -u postgres -- psql -h /run/flightmode/postgres -c 'SELECT 1, 2; SELECT  3, 4'"
WALL_S = 1.8e9


def status() -> dict[str, Any]:
    found = encode_status(build_cluster_status(view(), None, NOW_S))
    finding = {"level": "alarm", "code": "FM682", "what": WHY, "remedy": COMMAND, "node": NODE}
    found["nodes"][1] |= {"name": NODE, "job": "checkpoint", "lag_bytes": 123_456_789}
    return found | {"headline": WHY, "findings": [finding], "backups_unknown": WHY}


def backups() -> dict[str, Any]:
    one = {"label": "20261221-140307F_20261227-031502I", "kind": "incremental"}
    sizes = {"database_bytes": 987 << 30, "stored_bytes": 123 << 20}
    return {
        "backups": [{**one, **sizes, "began_wall_s": WALL_S - 4000, "ended_wall_s": WALL_S}],
        "spans": [{"from_wall_s": WALL_S - 9e5, "to_wall_s": WALL_S}],
        "wall_s": WALL_S,
        "newest_wall_s": WALL_S,
        "problem": WHY,
        "rehearsed_wall_s": None,
        "stored_bytes": 1 << 40,
    }


def error() -> None:
    with pytest.raises(SystemExit):
        exit_with_error(RequestWrong(f"{WHY}\n{WHY}", hint=COMMAND), [])


def changed() -> None:
    change = ObjectChange("shop_production", "public.subscriptions_invoice_item", None, 9, 120_000, 3_000)
    found = [TransactionSummary(TransactionId(2, Lsn(0x1A2B3C4D5E)), WALL_S, (change,), whole=False)]
    changes.print_changes(ChangesResult(found, [], None, 0, 0, ["public.cache END"]), ChangesQuery(0), json=False)


DECISION = {"wall_s": WALL_S, "node": NODE, "rule": "follow", "why": WHY, "problem": WHY}
COPY = {"urls": [], "pooled_urls": [], "notes": [f"{WHY}: {COMMAND}"], "until_wall_s": WALL_S}
SCREENS: dict[str, Callable[[], object]] = {
    "status": lambda: out.print(render_status(status())),
    "status --watch": lambda: out.print(FoldedRenderable(render_status(status())), crop=True),
    "preflight": lambda: show_checks([FlightCheck("dependencies", False, WHY, COMMAND)], WALL_S),
    "check": lambda: check._print_findings([advise(WHY, COMMAND)]),
    "error": error,
    "staging up": lambda: staging._print_database_urls(COPY, NODE),
    "why": lambda: out.print(render_decision({**DECISION, "did": [WHY]})),
    "backup list": lambda: backup._print_backups(backups(), 0.02),
    "changes": changed,
    "failover": lambda: out.print(failover.build_candidates_table(status_of(status()), NODE, ""), WHY),
    "progress": lambda: make_progress_printer(json=False)(ProvisionProgress(NODE, 3, 40, WHY, ended=True, said=WHY)),
    "plan": lambda: provision.show_plan([HostPlan(NODE, (), (ProvisionStep(WHY),))], json=False),
}
WITH_COMMAND = ("status", "status --watch", "preflight", "check", "error", "staging up")


def too_wide(text: str) -> list[str]:
    return [line for line in text.splitlines() if cell_len(line) > 80]


@pytest.mark.parametrize("name", SCREENS)
def test_a_screen_with_long_content_fits_and_loses_nothing(name: str, capsys: Capsys) -> None:
    SCREENS[name]()
    shown = "".join(capsys.readouterr())
    print(shown)
    assert too_wide(shown) == []
    assert "END" in shown
    assert "…" not in shown
    assert (COMMAND in shown) == (name in WITH_COMMAND)


def test_tables_keep_names_and_labels_whole(capsys: Capsys) -> None:
    SCREENS["status"]()
    assert f"\n{NODE}  standby" in capsys.readouterr().out
    SCREENS["backup list"]()
    assert backups()["backups"][0]["label"] in capsys.readouterr().out


def test_the_list_of_people_fits(toml: Path, capsys: Capsys) -> None:
    name = ("--name", "The deputy of the night shift, with a rather long title")
    address = ("--address", "ntfy://127.0.0.1:9/x", "--no-greeting", "--config", toml)
    assert flightmode(capsys, "people", "add", "night-shift", *name, *address).status == 0
    shown = flightmode(capsys, "people", "list", "--config", toml).out
    assert (too_wide(shown), shown.count("\n")) == ([], 2)


def test_a_continued_line_starts_below_its_text(capsys: Capsys) -> None:
    for first, indent in (("- ", 2), ("    -> ", 7), ("NO-GO  disk          ", 21), ("  ", 4)):
        out.print(first + WHY)
        _, *others = capsys.readouterr().out.splitlines()
        assert {len(each) - len(each.lstrip()) for each in others} == {indent}


def test_commands_and_urls_are_never_broken(capsys: Capsys) -> None:
    url = "https://shop.example/" + "a-long/path-" * 9
    for whole, text in (
        (TOO_WIDE, f"{WHY}: {TOO_WIDE}. Then wait"),
        (f"x{TOO_WIDE}", f"    next, on fra: x{TOO_WIDE}"),
        (f"`{COMMAND}`", f"{WHY} `{COMMAND}` {WHY}"),
        (url, f"{WHY} {url} {WHY}"),
    ):
        out.print(text)
        shown = capsys.readouterr().out
        assert whole in shown
        assert all(whole in each for each in too_wide(shown))


def test_a_live_picture_folds_a_command_that_is_too_wide(capsys: Capsys) -> None:
    out.print(FoldedRenderable(Text(TOO_WIDE)), crop=True)
    assert capsys.readouterr().out.replace("\n", "") == TOO_WIDE


@pytest.mark.slow
@given(st.lists(st.text("ab:`-注 ", max_size=9), max_size=30), st.integers(20, 60))
def test_wrapping_changes_only_spaces(words: list[str], width: int) -> None:
    text = " ".join(words)
    assert " ".join(each.plain for each in wrap_line(Text(text), width)).split() == text.split()


def test_the_width_can_be_chosen_and_json_is_never_wrapped(capsys: Capsys, monkeypatch: pytest.MonkeyPatch) -> None:
    print_json(WHY.replace('"', ""))
    assert capsys.readouterr().out.count("\n") == 1
    monkeypatch.setenv("COLUMNS", "50")
    out.print(WHY)
    assert 40 < max(map(cell_len, capsys.readouterr().out.splitlines())) <= 50
    monkeypatch.setenv("FLIGHTMODE_WRAP", "0")
    out.print(WHY)
    assert capsys.readouterr().out == f"{WHY}\n"


def test_preflight_tells_faults_from_what_is_not_known_yet(capsys: Capsys) -> None:
    by_s = time.time() + 3600
    waiting = FlightCheck("capacity", False, "not measured yet", pending=True, known_by_wall_s=by_s)
    broken = FlightCheck("disk", False, "full", "df")
    show_checks([waiting], WALL_S)
    line, known, _, answer = capsys.readouterr().out.splitlines()
    assert (line.split()[:2], known.split()[:2]) == (["WAIT", "capacity"], ["known", "by"])
    assert answer.startswith("WAIT: nothing to fix. If all stays well, GO comes by")
    show_checks([waiting, broken], WALL_S)
    assert "NO-GO: 1 to fix" in capsys.readouterr().out
    told = checks_json([waiting, waiting, broken], WALL_S)
    assert [told[k] for k in ("go", "to_fix", "pending", "known_by_wall_s")] == [False, 1, 2, by_s]


def test_a_time_is_named_by_the_owners_calendar() -> None:
    zone = ZoneInfo("Asia/Tokyo")  # It is 17:00 there, on a Friday.
    named = [format_upcoming_time(WALL_S + each * 3600 - 1, WALL_S, zone) for each in (1, 8, 45)]
    assert named == ["18:00 today", "01:00 tomorrow", "14:00 on Sunday"]


@pytest.mark.parametrize(("customers", "colour"), [("hurt", "red"), ("stopped", "red"), ("unknown", "yellow")])
def test_the_headline_is_red_while_customers_are_hurt(customers: str, colour: str) -> None:
    headline, *_ = out.render(render_status(status() | {"customers": customers, "green": False}))
    assert str(headline.style) == f"bold {colour}"


def verbs(command: Any, *words: str) -> Iterator[tuple[str, ...]]:
    yield words
    for name, each in getattr(command, "commands", {}).items():
        yield from verbs(each, *words, name)


def test_the_help_has_no_ragged_lines(capsys: Capsys) -> None:
    shown = flightmode(capsys, "provision", "--help").out
    *lines, _ = shown[shown.index("The machines need") : shown.index("Exit status")].strip().splitlines()
    assert min(len(each.strip()) for each in lines) > 60


@pytest.mark.slow
def test_every_help_fits(capsys: Capsys) -> None:
    for words in verbs(typer.main.get_command(app)):
        shown = flightmode(capsys, *words, "--help").out
        assert (too_wide(shown), re.findall(r"\w+… +[│\w]", shown)) == ([], []), words


@pytest.mark.slow
def test_every_page_of_the_runbook_fits_and_keeps_its_commands(capsys: Capsys) -> None:
    for each in (files("flightmode") / "runbook").iterdir():
        name = each.name.removesuffix(".md")
        blocks = re.findall(r"```\w*\n(.*?)```", read_runbook_page(name), re.DOTALL)
        commands = [line.strip() for block in blocks for line in block.splitlines()]
        shown = flightmode(capsys, "explain", name).out
        assert [line for line in commands if line not in shown] == [], name
        assert [line for line in too_wide(shown) if line.strip() not in commands] == [], name
