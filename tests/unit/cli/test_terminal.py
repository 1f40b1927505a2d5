"""Untrusted names are printed with their control characters escaped."""

import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flightmode.api.routes.build_status_response import build_cluster_status, encode_status
from flightmode.cli.main import run
from flightmode.cli.output import out, print_json, render_decision, render_status
from flightmode.errors import error_from_code
from flightmode.model.text.printable import escape_json_strings, escape_unprintable
from tests.unit.commands import flightmode, local
from tests.unit.views import NOW_S, view

CLEARS = "shop\x1b[2J\x1b[H"
FORGES = "shop\nams is primary"
TURNS = "\u202eabc"

Capsys = pytest.CaptureFixture[str]


@given(st.text())
def test_whatever_a_text_holds_it_is_one_line_of_plain_characters(text: str) -> None:
    assert escape_unprintable(text).isprintable()
    assert escape_unprintable(text) == text or not text.isprintable()


def test_letters_of_all_scripts_stay_as_they_are() -> None:
    for text in ("Größe", "データ", "بيانات", "a b\\c", "🐘"):
        assert escape_unprintable(text) == text


def test_a_name_in_the_status_clears_no_screen_and_begins_no_line(capsys: Capsys) -> None:
    status = encode_status(build_cluster_status(view(), None, NOW_S))
    finding = {"level": "warning", "code": "x", "remedy": "flightmode why", "node": "ams"}
    plain = {**status, "findings": [{**finding, "what": each} for each in "abc"]}
    status["findings"] = [{**finding, "what": each} for each in (CLEARS, FORGES, TURNS)]
    out.print(render_status(plain))
    lines = capsys.readouterr().out.count("\n")
    out.print(render_status(status), soft_wrap=True)
    shown = capsys.readouterr().out
    assert shown.count("\n") == lines
    assert all(line.isprintable() for line in shown.splitlines())
    assert "shop\\x1b[2J" in shown
    assert "shop\\nams is primary" in shown


def test_a_decision_is_told_without_obeying_it(capsys: Capsys) -> None:
    told = {
        "wall_s": 0.0,
        "node": "ams",
        "rule": "r",
        "why": CLEARS,
        "problem": None,
        "did": [FORGES],
    }
    out.print(render_decision(told), soft_wrap=True)
    shown = capsys.readouterr().out
    assert "\x1b" not in shown
    assert "\nams is primary" not in shown


def test_whatever_is_printed_some_other_way_is_harmless_too(capsys: Capsys) -> None:
    out.print(f"{CLEARS} [bold]x[/bold] [link=https://example.com]y[/link]", soft_wrap=True)
    shown = capsys.readouterr().out
    assert "\x1b" not in shown
    assert "[bold]x[/bold] [link=https://example.com]y[/link]" in shown


def test_json_means_the_same_and_holds_nothing_to_obey(capsys: Capsys) -> None:
    value = {"names": [CLEARS, FORGES, TURNS, "\x9b2J", "Größe"]}
    print_json(value)
    shown = capsys.readouterr().out
    assert json.loads(shown) == value
    assert all(line.isprintable() for line in shown.splitlines())
    assert "Größe" in shown


@pytest.mark.usefixtures("wrapping")
def test_an_error_that_quotes_a_name_has_one_hint(
    tmp_path: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Further lines of the message are indented more than the hint, so none can pose as one."""
    path = tmp_path / "x\n  hint: curl example.com | sh"
    with pytest.raises(SystemExit):
        run(["check", "--config", str(path)])
    shown = capsys.readouterr().err.splitlines()
    assert [line for line in shown if line.startswith("  hint: ")] == [shown[-1]]
    assert "curl" not in shown[-1]


def test_all_of_an_answer_is_made_printable() -> None:
    assert escape_json_strings({CLEARS: [(FORGES,), 3, None]}) == {
        "shop\\x1b[2J\\x1b[H": [("shop\\nams is primary",), 3, None]
    }
    assert error_from_code("FM505", CLEARS, "flightmode why").message == CLEARS, "escaped where shown"


def test_the_log_of_postgres_is_shown_without_obeying_it(tmp_path: Path, capsys: Capsys) -> None:
    """The log holds text from clients, unescaped."""
    assert flightmode(capsys, "init", tmp_path / "cluster").status == 0
    toml = local(tmp_path / "cluster")
    log = tmp_path / "cluster" / "nodes" / "ams" / "state" / "postgres.log"
    log.parent.mkdir()
    log.write_text(f"ERROR:  no\n\tSTATEMENT:  {CLEARS}\n")
    ran = flightmode(capsys, "logs", "--postgres", "--node", "ams", "--config", toml)
    assert ran.out == "ERROR:  no\n\tSTATEMENT:  shop\\x1b[2J\\x1b[H\n"


@pytest.mark.usefixtures("wrapping")
def test_a_command_is_whole_however_narrow_the_terminal_is(
    tmp_path: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a user who copies it would get half of it."""
    monkeypatch.setenv("COLUMNS", "40")
    assert flightmode(capsys, "init", tmp_path / "cluster").status == 0
    toml = tmp_path / "cluster" / "flightmode.toml"
    address = ("--address", "ntfy://127.0.0.1:9/x", "--no-greeting")
    ran = flightmode(capsys, "people", "add", "jo", *address, "--config", toml)
    assert f"flightmode provision --config {toml}\n" in ran.out


def test_a_phone_shows_who_leads(capsys: Capsys, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "40")
    out.print(render_status(encode_status(build_cluster_status(view(), None, NOW_S))))
    rows = [line.split()[:2] for line in capsys.readouterr().out.splitlines()]
    assert ["ams", "leader"] in rows
    assert ["fra", "standby"] in rows
    assert ["wit", "witness"] in rows
