"""What an application's certificate may do with a real etcd that is configured as on a node."""

import asyncio
import base64
import shutil
import ssl
import time
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import aiohttp
import pytest
import pytest_asyncio

from bench.harness.ports import free_port
from flightmode.api.server.https import ApiServer
from flightmode.api.server.socket import bind
from flightmode.config import Config, parse_config
from flightmode.config.derived.etcd_command import etcd_argv, etcd_initial_cluster
from flightmode.config.text.reference_docs import render_sample_config
from flightmode.daemon.api import build_access_control
from flightmode.errors import StoreRefused, StoreUnknown
from flightmode.model.hosts.deputy_certificate_names import deputy_common_name
from flightmode.pki import CertificateAuthority, app_certificates, client_context, server_context
from flightmode.pki.private_files import APPS, make_private_directory, write_public
from flightmode.pki.revocation import issue_node_certificate, revoke_node_certificates, update_revocation_list
from flightmode.store import keys
from flightmode.store.etcd import EtcdStore
from flightmode.store.port import Put
from tests.integration.etcd_cluster import ETCD
from tests.unit.api.app_setup import Face
from tests.unit.api.apps import make_app
from tests.wait import WAIT_S, until

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(ETCD is None, reason="etcd is not installed"),
]
HOST = "127.0.0.1"
NAMES = frozenset(("operator", "ams"))
JSON = {"Content-Type": "application/json"}


def text(words: str) -> str:
    return base64.b64encode(words.encode()).decode()


STATE = text(keys.state("main"))
WRITES: dict[str, dict[str, Any]] = {
    "/v3/kv/put": {"key": STATE, "value": text("mine")},
    "/v3/kv/deleterange": {"key": STATE},
    "/v3/kv/txn": {"success": [{"request_put": {"key": STATE, "value": text("mine")}}]},
    "/v3/kv/compaction": {"revision": "1"},
    "/v3/lease/grant": {"TTL": "60"},
    "/v3/cluster/member/add": {"peerURLs": ["https://127.0.0.9:2380"]},
    "/v3/cluster/member/promote": {"ID": "1"},
    "/v3/maintenance/transfer-leadership": {"targetID": "1"},
    "/v3/auth/user/add": {"name": "root", "password": "mine"},
}
READS: dict[str, dict[str, Any]] = {
    "/v3/kv/range": {"key": text("\0"), "range_end": text("\0")},
    "/v3/cluster/member/list": {},
    "/v3/maintenance/snapshot": {},
}


@dataclass(frozen=True)
class Place:
    """A member of etcd, and the API of its node."""

    config: Config
    tls: Path
    api_url: str

    @property
    def client_url(self) -> str:
        return f"https://{HOST}:{self.config.nodes['ams'].etcd_client_port}"

    @property
    def peer_url(self) -> str:
        return f"https://{HOST}:{self.config.nodes['ams'].etcd_peer_port}"

    def context(self, who: str) -> ssl.SSLContext:
        return client_context(self.tls / who, "node" if who == "ams" else "client")

    def store(self, who: str, *urls: str) -> EtcdStore:
        """Return a client with a long deadline, because these tests check access and not speed."""
        endpoints = urls or (self.client_url,)
        return EtcdStore(endpoints, self.context(who), clock=time.monotonic, deadline_s=10.0)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def place(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Place]:
    base = tmp_path_factory.mktemp("guard")
    authority = CertificateAuthority.create("main")
    authority.save(base / "ca")
    authority.issue_node("ams", [HOST]).save(base / "ams", "node")
    authority.issue_client("operator").save(base / "operator", "client")
    # Issue the certificate as an older version did, and keep a copy of it.
    authority.issue_client("web").save(base / "apps" / "web" / "tls", "client")
    shutil.copytree(base / "apps" / "web" / "tls", base / "old")
    app_certificates.renew_app_certificate(base, "web")
    shutil.copytree(base / "apps" / "web" / "tls", base / "web")
    write_public(base / "ams" / APPS, app_certificates.load_or_create_apps_ca(base).pem)
    apps = app_certificates.load_or_create_apps_ca(base)
    app_certificates.issue_and_save_certificate(apps, authority, deputy_common_name("anna"), base / "deputy")
    make_private_directory(base / "secrets")
    refused = base / "retired.crl"
    refused.write_bytes(update_revocation_list(base) or b"")
    listening = bind(HOST, 0)
    ports = {"etcd_client_port": free_port(), "etcd_peer_port": free_port()}
    nodes = {
        "ams": {"host": HOST, "api_port": listening.getsockname()[1], **ports},
        "fra": {"host": "127.0.0.2"},
        "wit": {"kind": "witness", "host": "127.0.0.3"},
    }
    config = parse_config(render_sample_config({"cluster": {"name": "main"}, "nodes": nodes}))
    argv = etcd_argv(config, "ams", base / "data", base / "ams")
    argv += [f"--client-crl-file={refused}", f"--peer-crl-file={refused}"]
    alone = etcd_initial_cluster(config).partition(",")[0]
    with (base / "etcd.log").open("wb") as log:
        etcd = await asyncio.create_subprocess_exec(
            str(ETCD), *argv[1:], f"--initial-cluster={alone}", stdout=log, stderr=log
        )
    here = Place(config, base, f"https://{HOST}:{listening.getsockname()[1]}")
    store = here.store("ams")
    access = replace(build_access_control(config, None, base / "secrets"), apps=frozenset(["web"]))
    app = make_app(Face(), store, "main", access, store.make_proxy_relay("main"))
    tls = server_context(base / "ams", client_required=False)
    serving = asyncio.create_task(ApiServer(app, listening, tls).run())
    try:
        await until(lambda: _answers(store), "etcd to begin")
        yield here
    finally:
        serving.cancel()
        with suppress(asyncio.CancelledError):
            await serving
        await store.close()
        etcd.kill()
        await etcd.wait()


async def _answers(store: EtcdStore) -> bool:
    try:
        return (await store.read("/")).revision > 0
    except StoreUnknown:
        return False


async def post(url: str, body: object, tls: ssl.SSLContext) -> tuple[int, str]:
    timeout = aiohttp.ClientTimeout(WAIT_S)
    async with (
        aiohttp.ClientSession(timeout=timeout) as session,
        session.post(url, json=body, ssl=tls) as reply,
    ):
        return reply.status, await reply.text()


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.parametrize("path", [*WRITES, *READS])
@pytest.mark.parametrize("who", ["web", "old", "deputy"])
async def test_an_application_s_certificate_opens_nothing_in_etcd(place: Place, path: str, who: str) -> None:
    body = {**WRITES, **READS}[path]
    with pytest.raises((aiohttp.ClientError, ConnectionError)):
        await post(place.client_url + path, body, place.context(who))


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.parametrize("path", ["/members", "/raft", "/raft/stream/message/1", "/version"])
@pytest.mark.parametrize("who", ["web", "old", "operator"])
async def test_the_raft_port_speaks_with_nodes_only(place: Place, path: str, who: str) -> None:
    with pytest.raises((aiohttp.ClientError, ConnectionError)):
        await post(place.peer_url + path, {}, place.context(who))
    assert (await post(place.peer_url + path, {}, place.context("ams")))[0] > 0


@pytest.mark.asyncio(loop_scope="module")
async def test_the_certificate_of_a_replaced_node_opens_nothing_without_a_restart(place: Place) -> None:
    home, tls = place.tls, place.tls / "nodes" / "fra" / "tls"
    doors = (f"{place.client_url}/v3/cluster/member/list", f"{place.peer_url}/version")
    issue_node_certificate(CertificateAuthority.load(home / "ca"), home, "fra", HOST)
    old = client_context(tls, "node")
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(WAIT_S)) as kept:

        async def order(context: ssl.SSLContext) -> tuple[bool, bool]:
            async with kept.post(f"{place.api_url}/switchover", data="[", ssl=context, headers=JSON) as reply:
                return reply.status in (401, 403), "was revoked" in await reply.text()

        assert await order(old) == (False, False)
        assert [(await post(url, {}, old))[0] for url in doors] == [200, 405]
        revoke_node_certificates(home, "fra", new_host=HOST)
        (home / "retired.crl").write_bytes(update_revocation_list(home) or b"")
        new = client_context(tls, "node")
        assert (await order(old), await order(new)) == ((True, True), (False, False))
    for url in doors:
        with pytest.raises((aiohttp.ClientError, ConnectionError)):
            await post(url, {}, old)
        assert (await post(url, {}, new))[0] > 0


@pytest.mark.asyncio(loop_scope="module")
async def test_the_store_says_that_the_certificate_is_refused(place: Place) -> None:
    store = place.store("web")
    try:
        with pytest.raises(StoreRefused):
            await store.read(keys.cluster_prefix("main"))
    finally:
        await store.close()


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.parametrize("path", WRITES)
async def test_nothing_is_written_by_way_of_a_node_s_api(place: Place, path: str) -> None:
    status, _ = await post(place.api_url + path, WRITES[path], place.context("web"))
    assert status == 404


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.slow
async def test_a_proxy_reads_who_leads_and_hears_of_a_change_by_way_of_a_node(
    place: Place,
) -> None:
    own, proxy = place.store("ams"), place.store("web", place.api_url)
    state, member = keys.state("main"), keys.member("main", "fra")
    try:
        wish = keys.request("main", "switchover")
        before = await own.commit((), (Put(state, b"one"), Put(wish, b"a wish")))
        found = await proxy.read(keys.cluster_prefix("main"))
        assert {key: each.value for key, each in found.entries.items()} == {state: b"one"}
        assert found.revision == before.revision
        changes = proxy.watch(keys.cluster_prefix("main"), found.revision + 1)
        heard = asyncio.ensure_future(anext(changes))
        await own.commit((), (Put(member, b"fra speaks"),))
        ((change,),) = [await asyncio.wait_for(heard, WAIT_S)]
        assert (change.key, change.value) == (member, b"fra speaks")
        await changes.aclose()  # type: ignore[attr-defined]
        with pytest.raises(StoreUnknown):
            await proxy.commit((), (Put(state, b"mine"),))
        with pytest.raises(StoreUnknown):
            await proxy.read("/")
        assert (await own.read(state)).entries[state].value == b"one"
    finally:
        await proxy.close()
        await own.close()


@pytest.mark.asyncio(loop_scope="module")
async def test_without_a_certificate_nobody_reads_the_records(place: Place) -> None:
    stranger = ssl.create_default_context(cafile=place.tls / "ams" / "ca.crt")
    for path in ("/v3/kv/range", "/v3/watch"):
        assert (await post(place.api_url + path, {}, stranger))[0] == 403
