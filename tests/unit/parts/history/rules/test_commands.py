"""`flightmode incident` and `uptime`, from the nodes' SQLite files to the screen."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import parse_qsl, urlsplit

import pytest

from flightmode.model.monitoring import history_record
from flightmode.model.monitoring.history_record import HistoryEventKind, HistoryPage, TrafficCount
from flightmode.operations.clients.https import HttpsConnection
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.parts.history.recorder import reader
from flightmode.parts.history.recorder.writer import RecordBatch, RecordWriter
from flightmode.store import codec
from tests.unit.commands import Ran, flightmode
from tests.unit.parts.history.rules.records import NODES, NOW_S, T, at, power_loss, record

Types = Callable[..., Ran]


@dataclass
class Nodes:
    """The nodes' APIs, in place of the network.  A node without a record does not answer."""

    directory: Path
    hosts: dict[str, str] = field(default_factory=dict)

    def keep(self, *records: HistoryPage) -> None:
        for one in records:
            writer = RecordWriter(self.directory / one.node / history_record.FILE)
            lists = ("events", "spans", "counts", "offsets")
            writer.write(RecordBatch(**{name: list(getattr(one, name)) for name in lists}), NOW_S)
            writer.close()

    def answer(self, host: str, target: str) -> tuple[int, bytes]:
        node, url = self.hosts[host], urlsplit(target)
        file, query = self.directory / node / history_record.FILE, dict(parse_qsl(url.query))
        if not file.exists():
            raise ConnectionRefusedError("refused")
        asked = float(query["from"]), float(query["to"]), query.get("after", "")
        own = reader.RecordReader(file, node, lambda: NOW_S)
        if url.path == history_record.UPTIME_PATH:
            return 200, codec.dump(own.read_uptime(*asked))
        return 200, codec.dump(own.read_record_page(*asked, all_counts=query.get("counts") == "all"))


@pytest.fixture
def nodes(tmp_path: Path, toml: Path, monkeypatch: pytest.MonkeyPatch) -> Nodes:
    config = load_cluster_dir(toml).config
    made = Nodes(tmp_path, hosts={config.nodes[each].host: each for each in NODES})

    async def ask(line: HttpsConnection, _: str, target: str, *__: object, **___: object) -> tuple[int, bytes]:
        return made.answer(line.host, target)

    monkeypatch.setattr(HttpsConnection, "request", ask)
    monkeypatch.setattr(reader, "PAGE_ROWS", 5)
    monkeypatch.setenv("TZ", "Europe/Amsterdam")
    monkeypatch.setenv("FLIGHTMODE_WRAP", "0")
    monkeypatch.chdir(tmp_path)
    return made


@pytest.fixture
def types(toml: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Types:
    for module in ("cli.commands.incident", "parts.history.operations.incident"):
        monkeypatch.setattr(f"flightmode.{module}.time", SimpleNamespace(time=lambda: NOW_S))
    return lambda *words: flightmode(capsys, *words, "--config", toml)


@pytest.mark.slow
def test_the_story_is_told_without_the_old_primary(nodes: Nodes, types: Types) -> None:
    deed = at(30, HistoryEventKind.AUDIT_ENTRY, text="restart\x1b[2J\nforged", who="ada", key="deed")
    nodes.keep(*power_loss(deed, at(-5000, HistoryEventKind.NODE, "wit", "silent", key="away")))
    ran = types("incident", "--at", "3 am")
    assert ran.status == 0, ran.err
    assert "Failover from ams to fra\nMonday 2026-12-21 03:00:00 CET" in ran.out
    assert "03:00:02.0  Customers were served again, after 2.0 s. [fra,wit]" in ran.out
    assert "3 transactions failed" in ran.out
    assert "What only ams has recorded is unknown: ams does not answer" in ran.out
    assert "restart\\x1b[2J\\nforged" in ran.out
    last = types("incident", "--last", "--json").json
    assert (last["incident"]["kind"], list(last["absent"])) == ("failover", ["ams"])
    assert types("incident", "--at", "1:30", "--json").json["incident"]["kind"] == "away"
    listed = types("incident", "--list").out
    assert "writes stopped for 2.0 s, 3 failed transactions" in listed
    assert "flightmode incident --at '2026-12-21 03:00:00+01:00'" in listed


@pytest.mark.slow
@pytest.mark.usefixtures("wrapping")
def test_only_the_default_view_is_cut_to_a_screen(nodes: Nodes, types: Types, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FLIGHTMODE_WRAP", "1")
    monkeypatch.setattr(reader, "PAGE_ROWS", 500)
    deeds = (at(n, HistoryEventKind.AUDIT_ENTRY, text=f"restart n{n}", who="ada", key=f"d{n}") for n in range(30))
    nodes.keep(*power_loss(*deeds, at(-5000, HistoryEventKind.NODE, "wit", "silent", key="away")))
    short, full = types("incident").out, types("incident", "--full").out
    assert len(short.splitlines()) <= 40 < len(full.splitlines())
    assert ("add --full" in short, "add --full" in full) == (True, False)
    assert "Also open   wit was away, since" in short


def test_a_report_gets_a_name_and_never_replaces_an_edited_file(nodes: Nodes, types: Types) -> None:
    served = (TrafficCount(T - 30, T + 30, "proxy", "app", "p1", succeeded=9),)
    nodes.keep(*(replace(each, counts=served) for each in power_loss()))
    file = Path("incident-2026-12-21-030000.md")
    assert str(file) in types("incident", "--last", "--report").out
    draft = file.read_text()
    assert "No transaction failed" in draft
    assert "`flightmode drill host`" in draft
    assert "What only ams has recorded is unknown" in draft
    assert types("incident", "--report", file).status == 0, "the same draft is no conflict"
    file.write_text("my notes")
    again = types("incident", "--report")
    assert "was kept" in again.err
    assert Path("incident-2026-12-21-030000-2.md").read_text() == draft
    assert types("incident", "--report", file, "--json").error["code"] == "FM551"
    assert file.read_text() == "my notes"
    assert types("incident", "--report", file, "--overwrite").status == 0
    assert file.read_text() == draft
    assert types("incident", "--report", "no/such.md").status == 73


def test_without_an_incident_the_unknown_is_named(nodes: Nodes, types: Types) -> None:
    nodes.keep(record("fra"))
    said = types("incident").out
    assert "No incident is recorded" in said
    assert "wit" in said
    assert "The record begins on Monday 2026-12-21 01:00:00 CET" in said
    assert types("incident", "--report", "--json").error["code"] == "FM550"


@pytest.mark.slow
def test_no_answer_and_wrong_options_are_errors(nodes: Nodes, types: Types) -> None:
    assert types("incident", "--json").error["code"] == "FM520"
    for words in (("--list", "--last"), ("--list", "--report"), ("x.md",)):
        assert types("incident", *words).status == 64


@pytest.mark.slow
def test_uptime_compares_with_the_users_target(nodes: Nodes, types: Types, toml: Path) -> None:
    nodes.keep(*power_loss())
    (month,) = types("uptime", "--json").json["months"]
    assert (month["month"], month["down_s"], month["target"]) == ("2026-12", 2, "met")
    assert "99.9 %, which allows 8.8 hours" in types("uptime").out
    rest = toml.read_text()
    toml.write_text(rest + "\n[uptime]\ntarget_percent = 99.9999\n")
    said = " ".join(types("uptime").out.split())
    assert "2026-12 99.986 % 2.0 s 0 0.9 s 211 % missed" in said
    assert "What only ams has recorded is unknown" in said
