"""Tests how `deploy` and `rollback` give and watch an order, against the real routes over HTTPS.

The test plays the conductor.
"""

import asyncio
import os
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from flightmode.api.app import make_app
from flightmode.api.server.auth import AccessControl
from flightmode.api.server.https import ApiServer
from flightmode.api.server.socket import bind
from flightmode.config import parse_config
from flightmode.errors import (
    DeployBusy,
    DeployOutcomeUnknown,
    MachineLeftOut,
    MigrationFailed,
    NodeUnreachable,
    NoEarlierRelease,
    ProjectUnfit,
    RequestRefused,
)
from flightmode.model.app.deploy_record import DeployRecord
from flightmode.model.app.image_release import ImageLayer, ImageRelease
from flightmode.model.app.releases import (
    CHUNK_BYTES,
    ORDERS_PATH,
    RELEASE_SETTINGS,
    DeployResult,
    OrderError,
    OrderKind,
    OrderOutcome,
    OrderProgress,
    OrderRequest,
    ProgressLine,
    ReleaseOrder,
    ReleasesRecord,
)
from flightmode.model.hosts.api_and_ssh_address import NodeContact
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, News
from flightmode.parts.app.deploy.api.routes import ReleaseRoutes
from flightmode.parts.app.deploy.ci.secret import CiAccess
from flightmode.parts.app.deploy.orders import client, commands
from flightmode.parts.app.deploy.orders import upload as archive_upload
from flightmode.parts.app.deploy.orders.commands import CiOrders, OwnerOrders
from flightmode.parts.app.deploy.over_ssh import Deployer
from flightmode.parts.app.deploy.rules.orders import OrderTargets, end_order
from flightmode.parts.app.deploy.store.archives import KEPT_S, UploadedArchives
from flightmode.parts.app.deploy.store.records import ReleaseRecords
from flightmode.parts.app.machines.trusted_digests import DIGESTS, DigestFile, compute_digest
from flightmode.parts.app.release.archive import PackedRelease, write_image_archive
from flightmode.pki import CertificateAuthority, client_context, server_context
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.app_setup import NAMES, Face
from tests.unit.parts.app.deploy.two_machines import WITH_ENTRY
from tests.wait import WAIT_S, until

NODES = ("ams", "fra")
ARCHIVE = random.Random(0).randbytes(3 * CHUNK_BYTES)
PACKED = PackedRelease("d", "d", "", ARCHIVE)
CHUNKS = {compute_digest(content): content for content in (b"base", b"top")}
LAYERS = tuple(ImageLayer("0" * 64, len(content), (digest,)) for digest, content in CHUNKS.items())
IMAGE = PackedRelease("d", "", "", write_image_archive(ImageRelease("d", "amd64", LAYERS)), "", CHUNKS.__getitem__)
Fault = Callable[[ASGIApp, Scope, Receive, Send], Awaitable[None]]


class Bed:
    """Two database nodes that share a store, and the owner's directory.  Releases a, b and c were deployed."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.records = ReleaseRecords(MemoryStore(MemoryCluster()), "main")
        self.contacts = dict[str, NodeContact]()
        self.servers = dict[str, tuple[ApiServer, asyncio.Task[None]]]()
        self.faults = dict[str, Fault]()
        self.news = list[News]()
        self.by_ssh = list[str]()
        """The `to` of each rollback over SSH."""
        config = parse_config(WITH_ENTRY + '[provision.apps.web]\nhost = "10.0.0.9"\n', name="it")
        self.owner = OwnerOrders(Deployer(ClusterDir(config, home / "flightmode.toml"), self.news.append))
        self.ci = CiOrders(CiAccess("main", "github", {}, "", ""), self.news.append)
        authority = CertificateAuthority.create("main")
        authority.issue_node("ams", ["127.0.0.1"]).save(home / "node", "node")
        authority.issue_client("operator").save(home / "operator", "client")

    def start_node(self, node: str) -> None:
        routes = ReleaseRoutes(
            self.records,
            UploadedArchives(self.home / node),
            lambda: OrderTargets(NODES, NODES),
            lambda: (
                {"migrate": "migrate", "frontend": {"command": "make", "output": "dist"}, "newer": 1}
                | {"python_packages": ["a"], "image": {"options": ["--pull"]}}
            ),
            lambda: 1000.0,
            longest_wait_s=0.05,
        )
        api = make_app(routes.list_routes(), Face(), AccessControl(None, NAMES))

        async def serve(scope: Scope, receive: Receive, send: Send) -> None:
            fault = self.faults.get(node)
            await (api(scope, receive, send) if fault is None else fault(api, scope, receive, send))

        listening = bind("127.0.0.1", 0)
        self.contacts[node] = NodeContact("127.0.0.1", listening.getsockname()[1])
        server = ApiServer(serve, listening, server_context(self.home / "node", client_required=False))
        self.servers[node] = server, asyncio.create_task(server.run())

    async def stop_nodes(self, *nodes: str) -> None:
        for server, serving in [self.servers.pop(node) for node in nodes]:
            server.stop()
            await asyncio.wait_for(serving, WAIT_S)

    def open_client(self, *_: object) -> ClusterClient:
        return ClusterClient(self.contacts, client_context(self.home / "operator", "client"))

    async def read_order(self) -> ReleaseOrder | None:
        return (await self.records.read()).value.order

    async def begin(
        self, command: Coroutine[Any, Any, DeployResult]
    ) -> tuple[asyncio.Task[DeployResult], ReleaseOrder]:
        """Start the command, and return when it shows its order's first line."""
        self.news.clear()
        task = asyncio.create_task(command)
        await until(lambda: task.result() if task.done() else self.read_order(), "an order is open")
        order = await self.read_order()
        assert order is not None
        await self.records.update(lambda record: replace(record, order=replace(order, starts=1)))
        await self.records.write_progress(OrderProgress(order.request.id, (ProgressLine("begun"),)))
        await until(lambda: "begun" in self.news)
        return task, order

    async def end(self, *history: str, error: OrderError | None = None) -> None:
        def close(record: ReleasesRecord) -> ReleasesRecord:
            assert record.order is not None
            outcome = OrderOutcome(record.order, 1001.0, None if error else DeployResult(NODES, history[-1]), error)
            return end_order(replace(record, deploys=DeployRecord(history=history)), outcome)

        await self.records.update(close)

    async def open_other_order(self, kind: OrderKind) -> None:
        order = ReleaseOrder(OrderRequest("other", kind, "x"), "jo", 999.0)
        await self.records.update(lambda record: replace(record, order=order))


@pytest_asyncio.fixture
async def bed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Bed]:
    made = Bed(tmp_path)

    async def roll_back_by_ssh(_: Deployer, to: str = "", *, is_chosen: bool = False) -> DeployResult:
        made.by_ssh.append(f"chosen {to}" if is_chosen else to)
        return DeployResult(NODES, "by-ssh")

    monkeypatch.setattr(Deployer, "rollback", roll_back_by_ssh)
    monkeypatch.setattr(commands, "operator_client", made.open_client)
    monkeypatch.setattr(CiAccess, "open_client", made.open_client)
    monkeypatch.setattr(client, "POLL_S", 0.01)
    monkeypatch.setattr(archive_upload, "RETRY_S", 0.01)
    monkeypatch.setattr(archive_upload, "GRACE_S", WAIT_S)
    await made.records.update(lambda _: ReleasesRecord(deploys=DeployRecord(history=("a", "b", "c")), deployed="c"))
    for node in NODES:
        made.start_node(node)
    yield made
    await made.stop_nodes(*made.servers)


async def interrupt(task: asyncio.Task[DeployResult]) -> None:
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


def lose_answers(is_lost: Callable[[Scope], bool]) -> Fault:
    """The node does the work, but the caller gets no usable answer."""

    async def discard(_: Message) -> None: ...

    async def fault(api: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
        if not is_lost(scope):
            await api(scope, receive, send)
            return
        await api(scope, receive, discard)
        await send({"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"9")]})

    return fault


async def test_no_finding_stops_the_first_deploy_of_a_restored_cluster(bed: Bed) -> None:
    bed.owner.deployer.cluster_dir.restore_marker.touch()
    await bed.records.update(lambda _: ReleasesRecord())
    for stops in (False, True):
        task, order = await bed.begin(bed.owner.deploy_commit(PACKED))
        assert order.request.stops_at_findings == stops
        await bed.end("c", "d")
        await task


@pytest.mark.slow
async def test_a_deploy_is_uploaded_ordered_and_watched_past_a_dead_node(bed: Bed) -> None:
    task, order = await bed.begin(bed.owner.deploy_commit(PACKED))
    assert order.holders == NODES
    assert {(bed.home / node / compute_digest(ARCHIVE)).read_bytes() for node in NODES} == {ARCHIVE}
    assert order.request.settings.keys() == set(RELEASE_SETTINGS)
    assert order.request.stops_at_findings
    digests = DigestFile(bed.home / DIGESTS, bed.news.append)
    await bed.stop_nodes("ams")
    lines = (ProgressLine("begun"), ProgressLine("\x1b[2J", is_caution=True))
    await bed.records.write_progress(OrderProgress(order.request.id, lines))
    await bed.end("c", "d")
    assert (await task).release == "d"
    assert bed.news[-2:] == ["begun", Caution("\\x1b[2J")]
    assert digests.has_served()
    task, order = await bed.begin(bed.owner.deploy_commit(replace(PACKED, release="e")))
    assert order.holders == ("fra",)
    assert order.request.stops_at_findings
    await bed.end("c", "d", error=OrderError(MigrationFailed.code, "no such table"))
    with pytest.raises(MigrationFailed, match="no such table") as raised:
        await task
    assert raised.value.hint_text == MigrationFailed.hint


@pytest.mark.slow
async def test_an_upload_resumes_and_a_lost_answer_makes_no_second_order(bed: Bed) -> None:
    posts = list[str]()

    def is_lost(scope: Scope) -> bool:
        if scope["method"] != "POST":
            return False
        posts.append(scope["path"])
        return posts.count(scope["path"]) in ((1,) if scope["path"] == ORDERS_PATH else (2, 5))

    await bed.stop_nodes("fra")
    bed.faults["ams"] = lose_answers(is_lost)
    task, _ = await bed.begin(bed.owner.deploy_commit(PACKED))
    await bed.end("c", "d")
    assert (await task).release == "d"
    assert posts.count(ORDERS_PATH) == 2
    assert await bed.read_order() is None


@pytest.mark.parametrize("bytes_per_s", [2_000, 20_000, 10**7])
def test_each_part_settles_at_a_size_that_arrives_in_time(bytes_per_s: int) -> None:
    for part_bytes in (1024, CHUNK_BYTES):
        size = part_bytes
        for _ in range(10):
            size = archive_upload.adapt_part_size(size, size / bytes_per_s)
        assert min(bytes_per_s, CHUNK_BYTES) <= size <= min(2.5 * bytes_per_s, CHUNK_BYTES)


@pytest.mark.slow
async def test_the_same_command_watches_again_and_another_is_refused(bed: Bed) -> None:
    task, order = await bed.begin(bed.owner.deploy_commit(PACKED))
    await interrupt(task)
    assert "The cluster goes on" in str(bed.news[-1])
    with pytest.raises(DeployBusy, match=r"the deploy of d \(ordered by operator\)"):
        await bed.owner.deploy_commit(replace(PACKED, release="e"))
    task, again = await bed.begin(bed.owner.deploy_commit(PACKED))
    assert again.request.id == order.request.id
    await bed.end("c", "d")
    assert (await task).release == "d"


@pytest.mark.slow
async def test_a_catch_up_refuses_no_deploy(bed: Bed) -> None:
    await bed.open_other_order(OrderKind.CATCH_UP)
    task = asyncio.create_task(bed.owner.deploy_commit(PACKED))
    await until(bed.read_order, holds=lambda order: order.request.kind is OrderKind.DEPLOY)
    await bed.end("c", "d")
    assert (await task).release == "d"


@pytest.mark.slow
async def test_an_order_that_nobody_begins_is_no_success(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "BEGIN_S", 0.1)
    with pytest.raises(DeployOutcomeUnknown, match="no database node has begun"):
        await bed.owner.deploy_commit(PACKED)


@pytest.mark.slow
async def test_a_rollback_that_no_steward_begins_uses_ssh(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "BEGIN_S", 0.1)
    await bed.owner.rollback()
    assert bed.by_ssh == ["b"]


@pytest.mark.slow
async def test_after_silence_a_repeated_rollback_uses_ssh_and_names_its_release(
    bed: Bed, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "SILENT_S", 0.1)
    task, _ = await bed.begin(bed.owner.rollback())
    await bed.stop_nodes(*NODES)
    with pytest.raises(DeployOutcomeUnknown, match="outcome is unknown"):
        await task
    await bed.owner.rollback()
    await bed.owner.rollback()
    assert bed.by_ssh == ["b", ""]
    with pytest.raises(NodeUnreachable, check=lambda error: error.changed_nothing):
        await bed.owner.deploy_commit(PACKED)


@pytest.mark.slow
async def test_a_rollback_that_ended_unseen_is_not_followed_by_a_second_one(bed: Bed) -> None:
    task, _ = await bed.begin(bed.owner.rollback())
    await interrupt(task)
    await bed.end("a", "b")
    for history in (("a", "b"), ("a",)):
        task, order = await bed.begin(bed.owner.rollback())
        assert order.request.release == history[-1]
        await bed.end(*history)
        await task


@pytest.mark.slow
async def test_a_rollback_that_met_a_trial_does_not_go_beyond_it(bed: Bed) -> None:
    await bed.open_other_order(OrderKind.TRIAL)
    with pytest.raises(DeployBusy, match="ordered by jo"):
        await bed.owner.rollback()
    await bed.end("a", "b")
    task, order = await bed.begin(bed.owner.rollback())
    assert order.request.release == "b"
    await interrupt(task)


@pytest.mark.slow
async def test_ssh_follows_an_order_in_doubt_only_with_its_release(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "ACCEPT_S", 0.05)
    bed.faults = dict.fromkeys(NODES, lose_answers(lambda scope: scope["path"] == ORDERS_PATH))
    await bed.owner.rollback()
    await bed.records.update(lambda _: ReleasesRecord())
    with pytest.raises(DeployOutcomeUnknown, match="whether the cluster has the order"):
        await bed.owner.rollback()
    await bed.stop_nodes(*NODES)
    with pytest.raises(DeployOutcomeUnknown, match="whether your last `rollback` has gone back"):
        await bed.owner.rollback()
    assert bed.by_ssh == ["b"]


@pytest.mark.slow
async def test_ssh_replaces_a_silent_runner_but_hides_no_machine_that_was_left_out(bed: Bed) -> None:
    left_out = OrderError(MachineLeftOut.code, "fra does not answer")
    task, _ = await bed.begin(bed.owner.rollback())
    await bed.end("a", "b", "c", error=left_out)
    assert (await task).release == "by-ssh"
    without_fra = OwnerOrders(replace(bed.owner.deployer, without=("fra",)))
    for orders, history in ((bed.owner, ("a", "b")), (without_fra, ("a", "b")), (without_fra, ("a",))):
        task, order = await bed.begin(orders.rollback())
        assert order.request.release == history[-1]
        await bed.end(*history, error=left_out)
        with pytest.raises(MachineLeftOut):
            await task
    assert bed.by_ssh == ["b"]


async def test_one_node_without_the_app_means_ssh_for_the_owner_and_a_refusal_for_ci(bed: Bed) -> None:
    bed.faults["fra"] = lambda _, *request: JSONResponse({}, 404)(*request)
    assert (await bed.owner.rollback()).release == "by-ssh"
    with pytest.raises(RequestRefused, match="not yet on fra"):
        await bed.ci.rollback()
    assert await bed.read_order() is None


@pytest.mark.slow
async def test_ci_packs_by_the_clusters_settings_and_goes_back_only_once(bed: Bed) -> None:
    packing = await bed.ci.fetch_packing_settings()
    assert packing.architecture == await bed.owner.fetch_architecture() == os.uname().machine
    app = packing.app
    assert (app.python_packages, app.image and app.image.options) == (("a",), ("--pull",))
    assert (app.migrate, app.frontend and app.frontend.output) == ("migrate", "dist")
    task, order = await bed.begin(bed.ci.deploy_commit(PACKED))
    assert (order.request.settings, order.request.owner_files) == ({}, None)
    await bed.end("b", "c", "d")
    await task
    for _ in range(2):
        task, order = await bed.begin(bed.ci.rollback())
        assert order.request.release == "c"
        await bed.end("b", "c")
        await task
    await bed.records.update(lambda record: replace(record, deploys=DeployRecord(history=("c", "by-ssh"))))
    with pytest.raises(NoEarlierRelease, match="CI goes back only from"):
        await bed.ci.rollback()


@pytest.mark.slow
async def test_the_owner_and_ci_choose_a_kept_release_and_a_repetition_goes_no_further(bed: Bed) -> None:
    for orders in (bed.ci, bed.ci, bed.owner):
        task, order = await bed.begin(orders.rollback("a"))
        assert (order.request.release, order.request.is_chosen) == ("a", True)
        await bed.end("a")
        await task
        assert (await orders.fetch_record()).outcomes[-1].order.request == replace(
            order.request, settings={}, owner_files=None
        )
    await bed.stop_nodes(*NODES)
    await bed.owner.rollback("a")
    assert bed.by_ssh == ["chosen a"]


@pytest.mark.slow
async def test_a_chosen_release_survives_an_open_deploy_and_a_silent_runner_but_a_typo_stops_nothing(bed: Bed) -> None:
    await bed.open_other_order(OrderKind.ROLLBACK)
    with pytest.raises(DeployBusy, match="the rollback to x"):
        await bed.owner.rollback("a")
    await bed.open_other_order(OrderKind.DEPLOY)
    with pytest.raises(NoEarlierRelease, match="They have: c, b, a"):
        await bed.owner.rollback("z")
    assert (await bed.records.read()).value.outcomes == ()
    task = asyncio.create_task(bed.owner.rollback("a"))
    await until(bed.read_order, holds=lambda order: order.request.release == "a")
    await bed.end("a", "b", "c", error=OrderError(MachineLeftOut.code, "fra does not answer"))
    await task
    assert bed.by_ssh == ["chosen a"]


@pytest.mark.slow
async def test_a_restart_is_ordered_and_joins_only_a_restart_of_the_same_process(bed: Bed) -> None:
    task = asyncio.create_task(bed.owner.restart("web"))
    await until(bed.read_order, holds=lambda order: order is not None and order.request.process == "web")
    with pytest.raises(DeployBusy, match="the restart of web"):
        await bed.owner.restart("worker-mail")
    await bed.end("a", "b", "c")
    await task


def test_a_deploy_joins_an_open_one_only_if_the_archive_is_the_same() -> None:
    request = OrderRequest("1", OrderKind.DEPLOY, "a", "0" * 64)
    assert client.is_same_order(replace(request, id="2", release="a-5f52ed1f"), request)
    assert not client.is_same_order(replace(request, id="2", digest="1" * 64), request)


@pytest.mark.slow
async def test_only_the_owner_s_rollback_ends_a_deploy_and_a_repetition_goes_no_further(bed: Bed) -> None:
    await bed.open_other_order(OrderKind.DEPLOY)
    with pytest.raises(DeployBusy):
        await bed.ci.rollback()
    task = asyncio.create_task(bed.owner.rollback())
    await until(bed.read_order, holds=lambda order: order.request.release == "c")
    assert "Giving up the deploy of x" in str(bed.news)
    await bed.end("a", "b", "c", error=OrderError(DeployBusy.code, "locked"))
    with pytest.raises(DeployBusy, match="locked"):
        await task
    task, order = await bed.begin(bed.owner.rollback())
    assert order.request.release == "c"
    await interrupt(task)


async def test_too_large_an_archive_means_ssh_for_the_owner_and_a_refusal_for_ci(
    bed: Bed, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def deploy_by_ssh(*_: object, **__: object) -> DeployResult:
        return DeployResult(NODES, "by-ssh")

    monkeypatch.setattr(Deployer, "deploy_commit", deploy_by_ssh)
    large = replace(PACKED, archive=bytes(200 * 10**6 + 1))
    assert (await bed.owner.deploy_commit(large)).release == "by-ssh"
    with pytest.raises(ProjectUnfit, match="has 201 MB, and the cluster takes at most 200 MB"):
        await bed.ci.deploy_commit(large)
    assert not (bed.home / "ams").exists()


@pytest.mark.slow
async def test_only_the_layers_that_no_kept_release_has_are_uploaded(bed: Bed) -> None:
    await bed.records.update(lambda record: replace(record, layers={"c": (LAYERS[0].key,)}))
    task, order = await bed.begin(bed.ci.deploy_commit(IMAGE))
    await interrupt(task)
    assert order.holders == NODES
    for node in NODES:
        assert {upload.read_bytes() for upload in (bed.home / node).iterdir()} == {b"top", IMAGE.archive}


@pytest.mark.slow
async def test_a_slow_upload_renews_its_earlier_chunks(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    assert client.RENEW_S < KEPT_S / 2
    monkeypatch.setattr(client, "RENEW_S", 0)
    first = next(iter(CHUNKS))
    reads = list[str]()

    def read_after_an_hour(digest: str) -> bytes:
        if len(reads) == 1:
            for node in NODES:
                os.utime(bed.home / node / first, (0, time.time() - KEPT_S - 1))
        reads.append(digest)
        return CHUNKS[digest]

    deploying, _ = await bed.begin(bed.owner.deploy_commit(replace(IMAGE, read_chunk=read_after_an_hour)))
    for node in NODES:
        UploadedArchives(bed.home / node).delete_unused("", time.time())
        assert {path.name for path in (bed.home / node).iterdir()} >= CHUNKS.keys()
    await bed.end("d")
    await deploying
