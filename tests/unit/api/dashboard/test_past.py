"""The plots, the incidents and the slowest queries."""

from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.health.machine_load_history import HourlyPeak, MachineReadings
from flightmode.model.postgres.statement_stats import TopStatements
from flightmode.model.text.time_units import HOUR_S
from flightmode.parts.dashboard.api.plot_data import fill_gaps
from flightmode.parts.history.recorder.reader import RecordReader
from flightmode.store import codec, keys
from flightmode.store.port import Put
from tests.record_month import fill_month
from tests.unit.api.dashboard.node import DEPUTY, Node
from tests.unit.views import WALL_S

FAILOVER_S = WALL_S - 1500
GB = 10**9


@pytest.fixture(scope="module")
def record(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a record of the last 72 minutes, with one failover."""
    path = tmp_path_factory.mktemp("record") / "record"
    fill_month(path, WALL_S, days=0.05)
    return path


async def test_the_plots_have_values_pauses_and_gaps(record: Path) -> None:
    plots = (await Node(record=record).get("/dashboard/series", "span=7200", DEPUTY)).json
    assert (plots["from_s"], plots["to_s"]) == (WALL_S - 7200, WALL_S)
    assert plots["pauses"] == [[FAILOVER_S, 3.4]]
    assert plots["forecast"] == {"text": "no forecast yet", "full_s": None}
    columns = plots["columns"]
    for name in ("commits_per_s", "p50_s", "p99_s", "lag_bytes", "connections", "disk_used_bytes"):
        assert (columns[name][0], columns[name][-5] is None) == (None, False), name


@pytest.mark.slow
async def test_another_node_fills_the_time_in_which_this_one_was_down(
    record: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Both nodes share this process, so a busy machine would make the other one late.
    monkeypatch.setattr("flightmode.parts.dashboard.api.plot_data._PEER_S", 30.0)
    fill_month(tmp_path / "short", WALL_S, days=0.01)
    node = Node(record=tmp_path / "short")
    assert (await node.get("/dashboard/series")).json["pauses"] == []
    node.others.nodes["fra"] = Node("fra", record)
    plots = (await node.get("/dashboard/series")).json
    assert plots["pauses"] == [[FAILOVER_S, 3.4]]
    assert None not in plots["columns"]["commits_per_s"][:-1]
    own, other = (
        RecordReader(each, "ams", lambda: WALL_S).read_series(WALL_S - 3600, WALL_S)
        for each in (tmp_path / "short", record)
    )
    assert fill_gaps(own, replace(other, wall_s=WALL_S + 60)) == own


async def test_the_forecast_is_of_the_leader_s_disk(record: Path) -> None:
    node = Node("wit", record)
    for name, grows in (("ams", GB), ("fra", 0)):
        hours = [HourlyPeak(WALL_S - ago * HOUR_S, 0.4, GB, 100 * GB - ago * grows) for ago in range(48)]
        readings = MachineReadings(name, WALL_S, 2, 4 * GB, 340 * GB, hours=tuple(reversed(hours)))
        await node.store.commit((), (Put(keys.load_reading("main", name), codec.dump(readings)),))
    forecast = (await node.get("/dashboard/series")).json["forecast"]
    assert forecast["full_s"] == pytest.approx(WALL_S + 240 * HOUR_S, abs=HOUR_S)
    assert forecast["text"].startswith("full in 10")


@pytest.mark.slow
async def test_an_incident_is_told_from_another_node_s_record(record: Path) -> None:
    node = Node("wit")
    node.others.nodes["fra"] = Node("fra", record)
    answer = (await node.get("/dashboard/incidents", by=DEPUTY)).json
    ((from_s, to_s, is_planned),) = answer["bands"]
    assert (from_s, is_planned) == (FAILOVER_S, False)
    for words in ("Failover from ams to fra", "Writes stopped for 3.4 s", "ams does not answer"):
        assert words in answer["parts"]["incidents"]
    told = await node.parts("timeline", f"from={from_s}&to={to_s}", DEPUTY)
    for words in ("fra took over", "Nobody could save anything for 3.4 s", "ams does not answer"):
        assert words in told["timeline"]
    earlier = await node.parts("timeline", f"from={from_s - 900}&to={from_s - 800}")
    assert "No incident was recorded" in earlier["timeline"]


async def test_a_time_without_a_record_is_no_quiet_night(record: Path) -> None:
    for span_s, has_gap in ((3600, False), (86400, True)):
        html = (await Node(record=record).parts("incidents", f"span={span_s}"))["incidents"]
        assert ("it is unknown what customers got" in html) is has_gap


async def test_a_record_that_can_t_be_read_is_no_quiet_night() -> None:
    html = (await Node().parts("incidents"))["incidents"]
    assert ("No incident" in html, "keeps no record" in html) == (False, True)
    assert (await Node().get("/dashboard/series")).status == 503


@pytest.mark.parametrize("query", ["span=0", "span=nan", "span=9e9", "from=9&to=8", "from=0", "to=x"])
async def test_a_wrong_period_is_refused(query: str) -> None:
    for name in ("series", "incidents", "timeline"):
        assert (await Node().get(f"/dashboard/{name}", query)).status == 400


async def test_the_queries_come_from_the_primary() -> None:
    node, primary = Node("fra"), Node("ams")
    node.others.counted = TopStatements()
    assert (await node.get("/statements")).status == 503
    assert "ams does not answer" in (await node.parts("queries"))["queries"]
    node.others.nodes["ams"] = primary
    table = (await node.parts("queries"))["queries"]
    for figure in (">4,000<", ">2.50 ms<", ">1.5 s<", ">80 %<"):
        assert figure in table
    primary.others.counted = TopStatements(is_counted=False)
    assert "shared_preload_libraries" in (await node.parts("queries"))["queries"]


async def test_the_witness_says_where_the_queries_are() -> None:
    node = Node("wit")
    node.others.nodes["ams"] = Node("ams")
    assert "Open this page on a database node" in (await node.parts("queries"))["queries"]
