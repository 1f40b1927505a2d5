"""Tests a node's measurements of its machine, which survive a restart of the steward."""

from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from flightmode.health.judge_reports import judge_reports
from flightmode.health.machine_load_history import MachineReadings
from flightmode.health.maintenance_checks import LAST_SUPPORTED_DAYS
from flightmode.health.reported_facts import ReportedFacts
from flightmode.machine.debian_load_and_updates import DebianMachine
from flightmode.machine.pending_update_queries import count_security_updates
from flightmode.machine.port import MachineLoad, PendingUpdates
from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from flightmode.model.cluster.failover_readiness_results import NodeReadiness
from flightmode.model.postgres.major_upgrade import MajorUpgradeRecord, UpgradePhase
from flightmode.steward.duty import DutyContext, DutyReports
from flightmode.steward.monitors.machine_load import MachineReadingsDuty
from flightmode.store import codec, keys
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.apt import Apt
from tests.unit.views import member

STATE = ClusterState("7", 3, "ams", CommitMode.SYNC, ("fra",), 1, "bootstrap", 0.0)
TWO_UPDATES = PendingUpdates(updates=2)


@dataclass
class Machine:
    """A fake machine with two cores, whose load rises for two hours and then starts again."""

    wall: float = 3600.0 * 300000
    upkeeps: int = 0
    stale: tuple[str, ...] = ()
    pending: PendingUpdates = TWO_UPDATES

    def wall_s(self) -> float:
        return self.wall

    def measure_load(self) -> MachineLoad:
        return MachineLoad((self.wall % 7200) / 3600, 2, 1 << 30, 4 << 30, 10 << 30, 100 << 30)

    def list_stale_units(self) -> tuple[str, ...]:
        return self.stale

    async def check_pending_updates(self) -> PendingUpdates:
        self.upkeeps += 1
        return self.pending


async def test_readings_go_on_where_the_last_steward_stopped() -> None:
    store, machine = MemoryStore(MemoryCluster()), Machine()
    desk: DutyReports = None  # type: ignore[assignment]
    scene = DutyContext("ams", machine.wall, STATE, (), desk)
    for _ in range(3):
        one = MachineReadingsDuty("ams", "shop", store, machine, machine.wall_s, 15)
        for _ in range(70):
            await one.work(scene)
            machine.wall += 60
    key = keys.load_reading("shop", "ams")
    found = codec.load(MachineReadings, (await store.read(key)).entries[key].value)
    assert (found.node, found.cores, found.updates, len(found.hours)) == ("ams", 2, 2, 4)
    assert machine.upkeeps == 3 * 7, "it looks again soon while something is missing"


async def test_a_restart_that_is_due_or_done_is_published_in_the_next_round() -> None:
    store, machine = MemoryStore(MemoryCluster()), Machine()
    desk: DutyReports = None  # type: ignore[assignment]
    one, key = (
        MachineReadingsDuty("ams", "shop", store, machine, machine.wall_s, 15),
        keys.load_reading("shop", "ams"),
    )
    await one.work(DutyContext("ams", machine.wall, STATE, (), desk))
    for machine.stale in ((), ("flightmode-etcd.service",), ()):
        machine.wall += 60
        await one.work(DutyContext("ams", machine.wall, STATE, (), desk))
        found = codec.load(MachineReadings, (await store.read(key)).entries[key].value)
        assert found.stale == machine.stale
    assert machine.upkeeps == 3, "the pending updates are counted again too"


async def publish_readings(state: ClusterState) -> MachineReadings:
    store, machine = MemoryStore(MemoryCluster()), Machine()
    desk: DutyReports = None  # type: ignore[assignment]
    duty = MachineReadingsDuty("ams", "shop", store, machine, machine.wall_s, 15)
    for _ in range(2):
        await duty.work(DutyContext("ams", machine.wall, state, (), desk))
    key = keys.load_reading("shop", "ams")
    return codec.load(MachineReadings, (await store.read(key)).entries[key].value)


async def test_the_readings_show_the_end_of_life(monkeypatch: pytest.MonkeyPatch) -> None:
    measure = Machine.measure_load
    monkeypatch.setattr(Machine, "measure_load", lambda self: replace(measure(self), system="Debian 12"))
    readings = await publish_readings(STATE)
    in_2040 = datetime(2040, 1, 1, tzinfo=UTC).timestamp()
    facts = ReportedFacts(wall_s=in_2040, machines=["ams"], readings={"ams": readings}, pace=None)
    assert {finding.code for finding in judge_reports(facts) if finding.is_concern} == {"FM890", "FM891", "FM892"}


async def test_an_upgraded_cluster_reports_its_new_major() -> None:
    """The steward's copy of flightmode.toml still has the old one."""
    upgrade = MajorUpgradeRecord("u", "ada", UpgradePhase.DONE, 3, "ams", "fra", 15, 18, "6", 60.0, 0.0)
    state = replace(STATE, upgrade=replace(upgrade, new_identifier=STATE.system_identifier))
    assert (await publish_readings(state)).postgres_major == 18


async def test_the_wait_for_updates_survives_restarts_and_ends_when_nothing_is_left() -> None:
    store, machine = MemoryStore(MemoryCluster()), Machine()
    desk: DutyReports = None  # type: ignore[assignment]
    key, began_s = keys.load_reading("shop", "ams"), machine.wall
    waits = []
    for machine.pending in (TWO_UPDATES, PendingUpdates(unseen="no apt"), PendingUpdates("a kernel"), PendingUpdates()):
        one = MachineReadingsDuty("ams", "shop", store, machine, machine.wall_s, 15)
        for _ in range(2):
            await one.work(DutyContext("ams", machine.wall, STATE, (), desk))
        found = codec.load(MachineReadings, (await store.read(key)).entries[key].value)
        waits.append(found.due_since_wall_s)
        machine.wall += 86400
    assert (waits, found.postgres_major) == ([began_s, began_s, began_s, None], 15)


def test_a_real_machine_names_its_system_as_the_table_of_dates_does(tmp_path: Path) -> None:
    assert DebianMachine(tmp_path).measure_load().system in LAST_SUPPORTED_DAYS


async def test_a_new_cluster_is_not_held_up_by_apt() -> None:
    store, machine = MemoryStore(MemoryCluster()), Machine()
    desk: DutyReports = None  # type: ignore[assignment]
    one = MachineReadingsDuty("ams", "shop", store, machine, machine.wall_s, 15)
    await one.work(DutyContext("ams", machine.wall, STATE, (), desk))
    key = keys.load_reading("shop", "ams")
    assert (machine.upkeeps, (await store.read(key)).entries) == (0, {}), "nothing is claimed"
    machine.wall += 60
    await one.work(DutyContext("ams", machine.wall, STATE, (), desk))
    assert machine.upkeeps == 1
    assert codec.load(MachineReadings, (await store.read(key)).entries[key].value).updates == 2


async def test_clients_are_counted_as_the_agent_has_seen_them() -> None:
    """The connection limit is reported at once, even if the steward started before the agent."""
    store, machine = MemoryStore(MemoryCluster()), Machine()
    desk: DutyReports = None  # type: ignore[assignment]
    one = MachineReadingsDuty("fra", "shop", store, machine, machine.wall_s, 15)
    for clients in (None, 40, 12):
        seen = None if clients is None else NodeReadiness(connections=clients, connections_max=97)
        there = (member("ams"), member("fra", readiness=seen))
        await one.work(DutyContext("fra", machine.wall, STATE, there, desk))
        machine.wall += 60
    key = keys.load_reading("shop", "fra")
    found = codec.load(MachineReadings, (await store.read(key)).entries[key].value)
    assert (found.connections_max, found.peak_connections) == (97, 40)


def test_only_updates_of_a_security_archive_are_counted() -> None:
    said = (
        "Inst libc6 [2.36-9] (2.36-9+deb12u7 Debian-Security:12/stable-security [amd64])\n"
        "Inst bash [5.2.15-2+b8] (5.2.15-2+b13 Debian:12.15/oldstable [amd64])\n"
        "Conf libc6 (2.36-9+deb12u7 Debian-Security:12/stable-security [amd64])\n"
    )
    assert count_security_updates(said) == 1


def test_a_kernel_counts_also_when_a_point_release_has_taken_over_its_fixes() -> None:
    said = (
        "Inst linux-image-6.12.57+deb13-amd64 (6.12.57-1 Debian:13.2/stable [amd64])\n"
        "Inst linux-image-amd64 [6.12.43-1] (6.12.57-1 Debian:13.2/stable [amd64])\n"
    )
    assert count_security_updates(said) == 2


@pytest.mark.slow
async def test_apt_itself_says_what_is_missing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The real apt runs with a private configuration: one package and one security archive."""
    with Apt(tmp_path) as apt:
        monkeypatch.setenv("APT_CONFIG", str(apt.config))
        machine = DebianMachine(tmp_path)
        assert await machine.check_pending_updates() == PendingUpdates()
        apt.offer("2.0")
        assert (await machine.check_pending_updates()).updates == 1
        apt.install("2.0")
        assert (await machine.check_pending_updates()).updates == 0
        apt.forget()
        assert "days old" in (await machine.check_pending_updates()).unseen
        monkeypatch.setenv("APT_CONFIG", str(tmp_path / "broken"))
        (tmp_path / "broken").write_text("what { is this")
        assert "apt-config" in (await machine.check_pending_updates()).unseen
