"""/releases: the rights of each caller, the wait for news, and the uploads."""

import asyncio
import hashlib
import os
import shutil
import time
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from flightmode.api.server.auth import AccessControl
from flightmode.errors import BuildFailed, NotAllowed
from flightmode.model.app.deploy_record import DeployRecord
from flightmode.model.app.releases import (
    CHUNK_BYTES,
    OrderKind,
    OrderProgress,
    OrderRequest,
    ProgressLine,
    ReleaseOrder,
    ReleasesRecord,
)
from flightmode.model.drills.drill import DRILL_DUTY, DrillKind, DrillRequest, DrillsRecord
from flightmode.parts.app.deploy.api.routes import ReleaseRoutes
from flightmode.parts.app.deploy.rules.orders import Orderer, OrderTargets, fail_order, require_permission
from flightmode.parts.app.deploy.store.archives import KEPT_S, UploadedArchives
from flightmode.parts.app.deploy.store.records import ReleaseRecords
from flightmode.store import codec, keys
from flightmode.store.alert_requests import FLIGHT_REQUEST, OwnerFlight
from flightmode.store.audit_log import read_audit_log
from flightmode.store.port import Put
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.app_setup import APPS, NAMES, TOKEN, Face
from tests.unit.api.apps import make_app
from tests.unit.asgi import Reply, call
from tests.unit.views import WALL_S

ACCESS = AccessControl(TOKEN, NAMES, frozenset(("deputy.al",)), apps=APPS, witnesses=frozenset(("wit",)))
TARGETS = OrderTargets(("ams", "fra"), ("ams", "fra"), ("mail",))
RECORD = ReleasesRecord(deploys=DeployRecord(history=("a", "b", "c")), settings={"build": "secret"}, deployed="c")
ARCHIVE = b"0123456789"
DIGEST = hashlib.sha256(ARCHIVE).hexdigest()
DEPLOY = {"id": "1", "kind": "deploy", "release": "d", "digest": DIGEST, "holders": ["ams"]}
ROLLBACK = {"id": "2", "kind": "rollback"}
RESTART = {"id": "3", "kind": "restart", "process": "worker-mail"}


class Node:
    """A database node's API."""

    def __init__(self, directory: Path) -> None:
        self.etcd = MemoryCluster()
        self.records = ReleaseRecords(MemoryStore(self.etcd), "main")
        self.archives = UploadedArchives(directory)
        routes = ReleaseRoutes(self.records, self.archives, lambda: TARGETS, dict, lambda: WALL_S, 30.0)
        self.app = make_app(Face(), self.records.store, "main", ACCESS, releases=routes)
        self.put(keys.releases_record("main"), RECORD)

    def put(self, key: str, value: object) -> None:
        self.etcd.commit((), (Put(key, codec.dump(value)),))

    async def order(self, body: object, by: str = "operator") -> Reply:
        if by == "token":
            return await call(self.app, "POST", "/releases/orders", body, headers={"Authorization": f"Bearer {TOKEN}"})
        return await call(self.app, "POST", "/releases/orders", body, certificate=by)

    async def get(self, path: str, query: str = "", by: str = "operator") -> Reply:
        return await call(self.app, "GET", path, query=query, certificate=by)

    async def upload(self, offset: int, chunk: bytes, size: int = len(ARCHIVE), digest: str = DIGEST) -> Reply:
        path = f"/releases/archives/{digest}"
        headers = {"Content-Type": "application/octet-stream", "Content-Length": str(len(chunk))}
        query = f"offset={offset}&size={size}"
        return await call(self.app, "POST", path, chunk, query=query, certificate="operator", headers=headers)

    async def read_record(self) -> ReleasesRecord:
        return (await self.records.read()).value

    async def read_audit(self) -> list[tuple[str, str]]:
        return [(entry.who, entry.what) for entry in (await read_audit_log(self.records.store, "main")).deeds.deeds]


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Node:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=10**10, free=10**9 + 1000))
    return Node(tmp_path / "archives")


async def test_an_order_is_stored_and_audited_once_and_keeps_others_out(node: Node) -> None:
    settings = {"static": {"/static/": "files"}, "build": None}
    body = {**DEPLOY, "settings": settings, "owner_files": {"digests": {"/etc/a@.service": DIGEST}}}
    assert [(await node.order(body)).status for _ in range(2)] == [202, 202]
    order = (await node.read_record()).order
    assert order is not None
    assert (order.by, order.holders, order.request.settings) == ("operator", ("ams",), settings)
    assert await node.read_audit() == [("operator", "deploy d")]
    busy = await node.order(ROLLBACK, "token")
    assert (busy.status, busy.json["error"]["code"]) == (409, "FM821")
    assert (await node.order({**ROLLBACK, "id": "1"})).status == 400

    await node.records.update(lambda record: fail_order(record, BuildFailed("no"), WALL_S))
    assert (await node.order(body)).status == 202
    assert (await node.read_record()).order is None


@pytest.mark.parametrize(
    ("by", "body", "status"),
    [
        ("operator", {"id": "1", "kind": "catch-up"}, 403),
        ("ams", {"id": "1", "kind": "trial"}, 403),
        ("deputy.al", RESTART, 202),
        ("deputy.al", ROLLBACK, 202),
        ("deputy.al", {**ROLLBACK, "release": "a"}, 403),
        ("deputy.al", {**ROLLBACK, "settings": {"build": "id"}}, 403),
        ("deputy.al", {**ROLLBACK, "owner_files": {}}, 403),
        ("deputy.al", {**ROLLBACK, "without": ["ams"]}, 403),
        ("deputy.al", DEPLOY, 403),
        ("token", ROLLBACK, 202),
        ("token", DEPLOY, 403),
        ("web", RESTART, 403),
        ("wit", RESTART, 403),
    ],
)
async def test_each_caller_orders_only_its_share(node: Node, by: str, body: object, status: int) -> None:
    assert (await node.order(body, by)).status == status
    assert ((await node.read_record()) != RECORD) is (status == 202)


def test_ci_deploys_and_rolls_back_but_sends_no_settings() -> None:
    require_permission(OrderRequest("1", OrderKind.DEPLOY), Orderer.CI)
    require_permission(OrderRequest("1", OrderKind.ROLLBACK), Orderer.CI)
    for request in (OrderRequest("1", OrderKind.RESTART), OrderRequest("1", OrderKind.DEPLOY, settings={"build": ""})):
        with pytest.raises(NotAllowed):
            require_permission(request, Orderer.CI)


async def test_a_deputy_s_rollback_names_its_release_and_a_deputy_reads_no_settings(node: Node) -> None:
    await node.order(ROLLBACK, "deputy.al")
    assert await node.read_audit() == [("deputy.al", "rollback from c to b")]
    assert (await node.get("/releases", by="deputy.al")).json["record"]["settings"] == {}
    assert (await node.get("/releases")).json["record"]["settings"] == {"build": "secret"}
    assert (await node.get("/releases/wanted", by="web")).json == {"release": "c"}


@pytest.mark.parametrize(
    ("body", "field"),
    [
        ({**DEPLOY, "id": "--help"}, "id"),
        ({**DEPLOY, "release": "../d"}, "release"),
        ({**DEPLOY, "release": ""}, "release"),
        ({**ROLLBACK, "release": "a\n"}, "release"),
        ({**DEPLOY, "digest": DIGEST.upper()}, "digest"),
        ({**DEPLOY, "holders": []}, "holders"),
        ({**DEPLOY, "holders": ["wit"]}, "holders"),
        ({**DEPLOY, "without": ["lon"]}, "without"),
        ({**DEPLOY, "without": ["ams", "fra"]}, "--without"),
        ({**DEPLOY, "settings": {"command": "id"}}, "settings"),
        ({**DEPLOY, "owner_files": {"digests": {"/etc/../a b": DIGEST}}}, "owner_files"),
        ({**DEPLOY, "reason": "errors"}, "reason"),
        ({**RESTART, "process": "worker-other"}, "process"),
    ],
)
async def test_a_wrong_field_is_named(node: Node, body: object, field: str) -> None:
    reply = await node.order(body)
    assert (reply.status, reply.json["error"]["message"].startswith(field)) == (400, True)
    assert await node.read_record() == RECORD


@pytest.mark.parametrize(
    ("by", "body", "status"),
    [
        ("operator", DEPLOY, 400),
        ("operator", ROLLBACK, 400),
        ("operator", {**DEPLOY, "during_flight": True}, 202),
        ("operator", RESTART, 202),
        ("deputy.al", ROLLBACK, 202),
    ],
)
async def test_a_flight_refuses_the_owner_s_changes(node: Node, by: str, body: object, status: int) -> None:
    node.put(keys.duty_request("main", FLIGHT_REQUEST), OwnerFlight(WALL_S - 1, WALL_S + 99, "operator"))
    assert (await node.order(body, by)).status == status


async def test_a_drill_refuses_a_deploy_but_no_rollback(node: Node) -> None:
    drill = DrillRequest("r", (DrillKind.PRIMARY,), "operator", WALL_S, WALL_S + 99)
    node.put(keys.duty_report("main", DRILL_DUTY), DrillsRecord(request=drill))
    assert (await node.order(DEPLOY)).json["error"]["code"] == "FM538"
    assert (await node.order(ROLLBACK)).status == 202


async def test_an_open_order_and_a_major_upgrade_or_a_drill_exclude_each_other(node: Node) -> None:
    async def upgrade() -> Reply:
        return await call(node.app, "POST", "/major-upgrade", {"major": 18, "within_s": 25}, certificate="operator")

    assert (await node.get("/drills/look")).json["requests"] == []
    await node.order(RESTART)
    assert (await node.get("/drills/look")).json["requests"] == ["deploy"]
    assert (await upgrade()).status == 409
    node.put(keys.releases_record("main"), RECORD)
    assert (await upgrade()).status == 202
    assert (await node.order(DEPLOY)).status == 409


async def test_a_catch_up_gives_way_on_its_own_node(node: Node) -> None:
    catch_up = ReleaseOrder(OrderRequest("c", OrderKind.CATCH_UP), "ams", WALL_S, starts=1, node="fra")
    node.put(keys.releases_record("main"), replace(RECORD, order=catch_up))
    assert (await node.order(ROLLBACK)).status == 202
    record = await node.read_record()
    assert record.order is not None
    assert (record.order.request.id, record.order.node, record.order.starts) == ("2", "fra", 0)
    assert [outcome.error and outcome.error.code for outcome in record.outcomes] == ["FM821"]


@pytest.mark.slow
async def test_a_watcher_waits_for_the_next_line_and_for_the_outcome(node: Node) -> None:
    await node.order(ROLLBACK)
    async with asyncio.timeout(5):
        waiting = asyncio.create_task(node.get("/releases", "order=2&after=0"))
        assert not (await asyncio.wait({waiting}, timeout=0.1))[0]
        await node.records.write_progress(OrderProgress("2", (ProgressLine("built"),)))
        assert len((await waiting).json["progress"]["lines"]) == 1

        waiting = asyncio.create_task(node.get("/releases", "order=2&after=1"))
        assert not (await asyncio.wait({waiting}, timeout=0.1))[0]
        await node.records.update(lambda record: fail_order(record, BuildFailed("no"), WALL_S))
        assert len((await waiting).json["record"]["outcomes"]) == 1


async def test_an_upload_resumes_and_gets_its_name_only_when_verified(node: Node) -> None:
    complete = node.archives.directory / DIGEST
    for offset in (0, 0, 8):
        assert (await node.upload(offset, ARCHIVE[offset : offset + 4])).json == {"received": 4}
    assert not complete.exists()
    assert (await node.upload(4, b"wrong!")).status == 400
    assert list(node.archives.directory.iterdir()) == []
    assert (await node.upload(0, ARCHIVE)).json == {"received": 10}
    assert (await node.upload(0, b"")).json == {"received": 10}
    assert complete.read_bytes() == ARCHIVE


async def test_an_upload_that_is_too_large_or_misnamed_stores_nothing(node: Node) -> None:
    assert (await node.upload(0, b"x", size=10**9 + 1)).status == 400
    assert (await node.upload(0, b"x", digest="x.part")).status == 400
    assert (await node.upload(0, bytes(CHUNK_BYTES + 1), size=10**6)).status == 400
    assert (await node.upload(0, b"x", size=1001)).json["error"]["code"] == "FM868"
    assert not any(path.stat().st_size for path in node.archives.directory.iterdir())


async def test_an_upload_follows_no_link(node: Node, tmp_path: Path) -> None:
    node.archives.directory.mkdir()
    (node.archives.directory / f"{DIGEST}.part").symlink_to(tmp_path / "other")
    assert (await node.upload(0, ARCHIVE)).status == 409
    assert not (tmp_path / "other").exists()


def test_only_old_archives_that_no_order_needs_are_deleted(tmp_path: Path) -> None:
    old_s = time.time() - KEPT_S - 1
    for name in ("needed", "old", "old.part", "new"):
        (tmp_path / name).touch()
        os.utime(tmp_path / name, None if name == "new" else (old_s, old_s))
    UploadedArchives(tmp_path).delete_unused("needed", time.time())
    assert sorted(path.name for path in tmp_path.iterdir()) == ["needed", "new"]


async def test_a_deputy_reads_no_output_of_the_application(node: Node) -> None:
    await node.order(DEPLOY)
    await node.records.write_progress(OrderProgress("1", (ProgressLine("PRIVATE"),)))
    await node.records.update(lambda record: fail_order(record, BuildFailed("d has failed: PRIVATE\nPRIVATE"), WALL_S))
    assert str((await node.get("/releases")).json).count("PRIVATE") == 3
    overview = (await node.get("/releases", by="deputy.al")).json
    assert "PRIVATE" not in str(overview)
    assert overview["record"]["outcomes"][0]["error"]["message"] == "d has failed"
