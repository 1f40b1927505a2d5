"""The way from a node's try of an outside service to `status`, `preflight` and the alerts."""

import asyncio
from dataclasses import dataclass, field, replace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from structlog.testing import capture_logs

from flightmode.alerts.channels.apprise_channel import AppriseChannel
from flightmode.alerts.rules.signals import signals_from_status
from flightmode.api.state.health_findings import findings_at
from flightmode.api.state.service_proof_cache import poll_service_proofs
from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.daemon.duties.service_proof_duty import (
    EVERY_S,
    SecondStorageProof,
    StorageProof,
    probe_interval_s,
    probe_person_addresses,
)
from flightmode.errors import ArchiveError, NotDelivered
from flightmode.health.facts import CustomerEvidence, ExpectedReporters
from flightmode.health.finding import Finding
from flightmode.model.backups.backup_archive import BackupReport, RepositoryContents
from flightmode.model.backups.second_storage import SecondStorageReport
from flightmode.model.backups.stanza import ClusterOrigin
from flightmode.model.monitoring.external_service_probes import InconclusiveProof, NodeProofs, ServiceProof
from flightmode.model.monitoring.status import Status
from flightmode.steward.loop import StewardClocks
from flightmode.steward.probe_service_reachability import RequiredService, ServiceProver
from flightmode.store import codec, keys
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.views import WALL_S, view
from tests.wait import until

NEED = "use the backup storage"


def judge(records: tuple[NodeProofs, ...] | None, listened_s: float = 60) -> list[str]:
    about = view("wit")
    evidence = CustomerEvidence(ExpectedReporters(provers=("fra",)), listened_s, proofs=records)
    found = findings_at(about, about.now_s, evidence)
    return [f"{x.code} {x.what}" for x in found if x.code in ("FM625", "FM626")]


@dataclass
class Node:
    """A steward with one need, whose clock ends at `WALL_S` after `lasts_s`."""

    lasts_s: float
    now_s: float = 0.0
    prove: AsyncMock = field(default_factory=AsyncMock)
    store: MemoryStore = field(default_factory=lambda: MemoryStore(MemoryCluster()))

    def start(self) -> ServiceProver:
        clocks = StewardClocks(lambda: self.now_s, lambda: WALL_S - self.lasts_s + self.now_s)
        return ServiceProver("fra", "shop", self.store, [RequiredService(NEED, EVERY_S, self.prove)], clocks)

    async def run(self, prover: ServiceProver, for_s: int, step_s: int = 5) -> list[str]:
        for _ in range(for_s // step_s):
            await prover.work(Mock())
            self.now_s += step_s
        key = keys.service_proof("shop", "fra")
        record = codec.load_from_snapshot(NodeProofs, await self.store.read(key), key)
        assert record is not None
        return [each[:5] for each in judge((record,))]


async def test_lost_requests_are_no_finding_and_a_lasting_failure_outlives_a_restart() -> None:
    node = Node(315)
    prover = node.start()
    assert await node.run(prover, 180) == []
    node.prove.side_effect = ArchiveError("no route")
    assert (await node.run(prover, 40), node.prove.await_count) == ([], 3)
    assert await node.run(prover, 5) == ["FM625"]
    assert await node.run(prover := node.start(), 5) == ["FM625"]
    node.prove.side_effect = None
    assert await node.run(prover, 85) == []


@pytest.mark.parametrize("failure", [ArchiveError("no"), OSError(), TimeoutError(), KeyError()])
async def test_a_first_try_that_fails_in_any_way_is_unknown(failure: Exception) -> None:
    node = Node(5)
    node.prove.side_effect = failure
    with capture_logs():
        assert await node.run(node.start(), 5) == ["FM626"]


@pytest.mark.parametrize("problem", ["", "HTTP 401"])
def test_a_day_costs_at_most_500_requests(problem: str) -> None:
    proof, wall_s, tries = ServiceProof(NEED, EVERY_S), 0.0, 0
    while wall_s < 86400:
        proof = proof.record_attempt(problem, wall_s)
        wall_s, tries = wall_s + proof.retry_delay_s, tries + 1
    assert 400 < tries <= 500


@pytest.mark.parametrize(("address", "most"), [("json://a.test", 1400), ("mailtos://a.test", 260)])
def test_a_service_that_comes_and_goes_gets_few_tries_a_day(address: str, most: int) -> None:
    for in_a_row in range(20):
        proof, wall_s, tries = (
            ServiceProof(NEED, probe_interval_s([AppriseChannel(address)])),
            0.0,
            0,
        )
        while wall_s < 86400:
            proof = proof.record_attempt("HTTP 503" if proof.failures < in_a_row else "", wall_s)
            wall_s, tries = wall_s + proof.retry_delay_s, tries + 1
        assert tries <= most


async def test_a_try_that_shows_nothing_stays_unknown() -> None:
    node = Node(900)
    node.prove.side_effect = [None, *[InconclusiveProof("HTTP 501")] * 4]
    assert await node.run(node.start(), 900) == ["FM626"]


async def test_a_try_that_shows_nothing_ends_an_earlier_success_at_once() -> None:
    node = Node(EVERY_S + 5)
    prover = node.start()
    node.prove.side_effect = [None, InconclusiveProof("HTTP 501")]
    assert await node.run(prover, int(EVERY_S)) == []
    assert await node.run(prover, 5) == ["FM626"]


def test_all_nodes_that_lack_a_service_ring_once() -> None:
    found = tuple(Finding("FM625", what=f"{x} can't", node=x) for x in ("ams", "fra"))
    (both,), (one,) = (signals_from_status(Status(findings=each)) for each in (found, found[1:]))
    assert (both.key, both.cause) == (one.key, "ams can't; fra can't")


def test_a_proof_that_is_missing_or_old_is_unknown() -> None:
    old = NodeProofs("fra", (ServiceProof(NEED, EVERY_S, WALL_S - 600),))
    assert judge((old,)) == [f"FM626 it is unknown whether fra can {NEED} (last verified 10 min ago)"]
    assert [x[:5] for x in (*judge(()), *judge(None))] == ["FM626", "FM626"]
    assert judge(None, listened_s=1) == judge((NodeProofs("fra"), replace(old, node="x"))) == []


def test_neither_a_short_outage_nor_a_rolling_upgrade_alerts() -> None:
    status = Status(findings=(Finding("FM625"), Finding("FM626")))
    failed, unknown = signals_from_status(status)
    assert (failed.after_s, unknown.after_s >= 3600) == (600, True)


async def test_the_proofs_reach_the_api() -> None:
    node, inbox = Node(0), ReportInbox(lambda: 0.0)
    await node.start().work(Mock())
    following = asyncio.create_task(poll_service_proofs(inbox, node.store, "shop"))
    proved = NodeProofs("fra", (ServiceProof(NEED, EVERY_S, WALL_S),))
    await until(lambda: inbox.current_evidence().proofs, equals=(proved,))
    following.cancel()


async def test_the_storage_is_written_each_hour_and_after_a_failure() -> None:
    archive, context, clock = AsyncMock(), AsyncMock(), Mock(return_value=0.0)
    backups: Any = (Mock(ended_wall_s=1.0),)
    archive.read_contents.return_value = RepositoryContents("1", backups)
    context.reports.read_report.return_value = BackupReport("ams", 0.0, backups)
    proof = StorageProof(archive, clock)
    for clock.return_value in (0.0, 3599.0, 3600.0):
        await proof.prove(context)
    assert (archive.read_contents.await_count, archive.write_test_file.await_count) == (2, 2)
    archive.list_stanzas.side_effect = [[], ["shop"]]
    with pytest.raises(ArchiveError, match="empty here, but ams has seen backups"):
        await proof.prove(context)
    await proof.prove(context)
    assert archive.write_test_file.await_count == 3


async def test_a_storage_without_the_newest_backup_is_another_one() -> None:
    old: Any = Mock(label="old", ended_wall_s=1.0)
    new: Any = Mock(label="new", ended_wall_s=2.0)
    archive, context = AsyncMock(), AsyncMock()
    proof = StorageProof(archive, lambda: 0.0)
    context.reports.read_report.return_value = BackupReport("ams", 0.0, (old, new))
    for archive.read_contents.return_value in (
        RepositoryContents(None),
        RepositoryContents("1", (old,)),
    ):
        with pytest.raises(ArchiveError, match="lacks the backup new, which ams has seen"):
            await proof.prove(context)
    # The report is older than an expiry, or than a major upgrade.
    context.reports.read_report.return_value = BackupReport("ams", 0.0, (old,))
    births = (ClusterOrigin("first"), ClusterOrigin("second"))
    for archive.read_contents.return_value in (
        RepositoryContents("1", (new,)),
        RepositoryContents("2", ancestry=births),
    ):
        await StorageProof(archive, lambda: 0.0).prove(context)
    assert archive.write_test_file.await_count == 2


async def test_a_report_of_an_older_release_is_compared_though_it_lacks_the_parent_s_identifier() -> None:
    backups: Any = (Mock(label="new", ended_wall_s=2.0),)
    archive, context = AsyncMock(), AsyncMock()
    context.reports.read_report.return_value = BackupReport("ams", 0.0, backups, ancestry=(ClusterOrigin("child"),))
    archive.read_contents.return_value = RepositoryContents(
        "2", ancestry=(ClusterOrigin("child", parent_identifier="1"),)
    )
    with pytest.raises(ArchiveError, match="lacks the backup new"):
        await StorageProof(archive, lambda: 0.0).prove(context)


async def test_the_second_storage_is_compared_with_its_own_report() -> None:
    old: Any = Mock(label="old", ended_wall_s=1.0)
    archive, context = AsyncMock(), AsyncMock()
    archive.read_contents.return_value = RepositoryContents("1", (old,))
    context.reports.read_report.return_value = SecondStorageReport("ams", 0.0, "b", 0.0, "new", 2.0)
    with pytest.raises(ArchiveError, match="lacks the backup new"):
        await SecondStorageProof(archive, lambda: 0.0, "b").prove(context)
    archive.list_stanzas.return_value = []
    with pytest.raises(ArchiveError, match="empty here"):
        await SecondStorageProof(archive, lambda: 0.0, "b").prove(context)
    await SecondStorageProof(archive, lambda: 0.0, "another").prove(context)
    assert archive.write_test_file.await_count == 1


async def test_one_working_address_of_a_person_is_enough() -> None:
    good, bad = AsyncMock(), AsyncMock(**{"probe.side_effect": NotDelivered("HTTP 401")})
    partial = await probe_person_addresses([bad, good], Mock())
    assert partial is not None
    proof = ServiceProof("send alerts to jo", 180.0, failures=5).record_attempt(partial, 7.0)
    assert (proof.is_fresh(7.0), proof.has_failed, proof.problem) == (True, False, "address 1: HTTP 401")
    for channels in ([bad], []):
        with pytest.raises(NotDelivered):
            await probe_person_addresses(channels, Mock())
    good.send.assert_not_called()
