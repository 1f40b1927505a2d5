"""The duties that measure what runs out: their history, their pace and their failures."""

import os
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, cast

from flightmode.errors import ServerRefusedConnection
from flightmode.health.preflight import show_finding
from flightmode.health.resource_shortages import check_resource_limits, find_shortages
from flightmode.model.monitoring.resource_limits import (
    LimitGauge,
    LimitKind,
    LimitMeasurements,
    LimitsReport,
    UncheckedKeys,
)
from flightmode.postgres.limits import inodes_and_temp_files
from flightmode.steward.duty import DutyContext, DutyReports
from flightmode.steward.monitors.resource_limits import DatabaseLimitsDuty, FileLimitsDuty
from flightmode.store import codec, keys
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.views import STATE


@dataclass
class Primary:
    """A server with one sequence in each database, and the report in etcd."""

    names: dict[int, str]
    now_s: float = 1e9
    used: int = 10
    look_s: float = 0.0
    broken: set[str] = field(default_factory=set)
    looks: list[str] = field(default_factory=list)
    record: bytes | None = None
    writes: int = 0
    gaps: tuple[UncheckedKeys, ...] = ()

    def steward(self) -> DatabaseLimitsDuty:
        return DatabaseLimitsDuty(self._server, partial(Database, self), lambda: self.now_s)

    async def _server(self) -> tuple[LimitMeasurements, Mapping[int, str]]:
        if "server" in self.broken:
            raise ServerRefusedConnection("the database system is starting up")
        return LimitMeasurements(), self.names

    async def read_report(self, kind: type, duty: str) -> Any:
        assert (kind, duty) == (LimitsReport, "limits")
        return None if self.record is None else codec.load(LimitsReport, self.record)

    async def publish(self, value: object) -> None:
        self.record, self.writes = codec.dump(value), self.writes + 1

    async def round(self, steward: DatabaseLimitsDuty, later_s: float, term: int = 3) -> LimitsReport:
        self.now_s += later_s
        state = replace(STATE, term=term)
        await steward.work(DutyContext("ams", self.now_s, state, (), cast("DutyReports", self)))
        assert self.record is not None
        return codec.load(LimitsReport, self.record)


@dataclass
class Database:
    primary: Primary
    oid: int
    name: str

    async def measure(self, _: Collection[str]) -> LimitMeasurements:
        self.primary.looks.append(self.name)
        self.primary.now_s += self.primary.look_s
        if self.name in self.primary.broken:
            raise ServerRefusedConnection("too many clients\nDETAIL")
        gauge = LimitGauge(LimitKind.SEQUENCE, self.name, "ids", self.primary.used, 1000, database=self.oid)
        return LimitMeasurements((gauge,), gaps=self.primary.gaps)


async def test_a_trend_survives_new_stewards_that_see_only_some_databases_at_first() -> None:
    primary = Primary({1: "a", 2: "b"}, look_s=3)
    for _ in range(6):
        primary.used += 10
        steward = primary.steward()
        assert (await primary.round(steward, 3600)).pending == 1
        report = await primary.round(steward, 15)
    assert report.pending == 0
    assert [each.code for each in find_shortages(report, primary.now_s)] == ["FM981"] * 2


async def test_each_database_is_examined_once_a_minute_and_a_dropped_one_is_forgotten() -> None:
    primary = Primary({1: "a", 2: "b"})
    steward = primary.steward()
    for _ in range(8):
        await primary.round(steward, 15)
    assert (primary.looks, primary.writes) == (["a", "b"] * 2, 2)
    primary.names, primary.used = {2: "b"}, 990
    report = await primary.round(steward, 15)
    assert [(each.key, each.used) for each in report.found.gauges] == [("b", 990)]
    primary.used = 10
    assert (await primary.round(steward, 15, term=5)).found.gauges[0].used == 10


async def test_a_failed_look_keeps_the_figures_and_says_since_when_it_fails() -> None:
    primary = Primary({1: "a", 2: "b"})
    steward = primary.steward()
    await primary.round(steward, 0)
    primary.broken, primary.used = {"a"}, 20
    report = await primary.round(steward, 60)
    assert report.problem == "in database a: too many clients"
    assert {each.key: each.used for each in report.found.gauges} == {"a": 10, "b": 20}
    primary.broken = {"server"}
    later = await primary.round(steward, 60)
    assert (later.found, later.problem_wall_s) == (report.found, report.wall_s)
    primary.broken = set()
    assert (await primary.round(steward, 15)).problem == ""


async def test_a_skipped_key_is_unknown_unless_nobody_can_change_that() -> None:
    normal = UncheckedKeys("a.id", 1, is_expected=True)
    primary = Primary({1: "a"}, gaps=(*[normal] * 9, UncheckedKeys("no reader", 1)))
    steward = primary.steward()
    report = await primary.round(steward, 0)
    (check,) = check_resource_limits([report], (), primary.now_s, primary.now_s)
    assert (show_finding("", check).must_be_fixed, check.is_concern) == (True, False)
    (unknown,) = find_shortages(await primary.round(steward, 300), primary.now_s)
    assert (unknown.code, unknown.level, unknown.what[-9:]) == ("FM988", "warning", "no reader")
    primary.gaps = (normal,)
    report = await primary.round(steward, 60)
    (check,) = check_resource_limits([report], (), primary.now_s, primary.now_s)
    assert check.level == "ok"
    assert "Not checked (flightmode explain FM988): a.id" in str(check)


async def test_a_node_reports_its_inodes_and_who_writes_temporary_files(tmp_path: Path) -> None:
    parallel = tmp_path / "base" / "pgsql_tmp" / "pgsql_tmp77.0.fileset"
    parallel.mkdir(parents=True)
    for path, size in ((parallel / "0.0", 300), (parallel.with_name("pgsql_tmp8.1"), 200)):
        path.write_bytes(bytes(size))
    store, key = MemoryStore(MemoryCluster()), keys.duty_report("shop", "files-ams")

    async def round_of(watch: FileLimitsDuty, wall_s: float) -> LimitsReport:
        await watch.work(DutyContext("ams", wall_s, STATE, (), cast("DutyReports", None)))
        return codec.load(LimitsReport, (await store.read(key)).entries[key].value)

    report = await round_of(
        FileLimitsDuty("shop", store, partial(inodes_and_temp_files.measure_file_limits, (), tmp_path)),
        1e9,
    )
    *inodes, temporary = report.found.gauges
    assert (temporary.used, "by pid 77)" in temporary.name) == (500, True)
    assert [each.size for each in inodes] == [x for x in [os.statvfs(tmp_path).f_files] if x]
    assert all(0 < each.used < each.size for each in inodes)

    def unreadable() -> LimitMeasurements:
        raise OSError("Input/output error")

    failed = await round_of(FileLimitsDuty("shop", store, unreadable), 1e9 + 15)
    assert (failed.found, failed.problem) == (report.found, "Input/output error")
