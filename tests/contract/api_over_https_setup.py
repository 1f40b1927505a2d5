"""The setup that `test_api_over_https.py` shares with other tests."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import pytest
import pytest_asyncio

from flightmode.api.server.auth import AccessControl
from flightmode.api.server.https import ApiServer
from flightmode.api.server.socket import bind
from flightmode.pki import CertificateAuthority, server_context
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.app_setup import APPS, NAMES, TOKEN, Face
from tests.unit.api.apps import make_app
from tests.wait import WAIT_S


@pytest.fixture(scope="module")
def tls(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create certificates for a node, an operator, an application, and another cluster."""
    base = tmp_path_factory.mktemp("tls")
    for name in ("ours", "foreign"):
        (base / name).mkdir()
        authority = CertificateAuthority.create(name)
        authority.issue_node("ams", ["127.0.0.1"]).save(base / name, "node")
        authority.issue_client("operator").save(base / name, "client")
        if name == "ours":
            authority.issue_client("web").save(base / "app", "client")
    return base


@pytest_asyncio.fixture
async def url(tls: Path) -> AsyncIterator[str]:
    app = make_app(Face(), MemoryStore(MemoryCluster()), "main", AccessControl(TOKEN, NAMES, apps=APPS))
    listening = bind("127.0.0.1", 0)
    port = listening.getsockname()[1]
    context = server_context(tls / "ours", client_required=False)
    server = ApiServer(app, listening, context)
    serving = asyncio.create_task(server.run())
    yield f"https://127.0.0.1:{port}"
    server.stop()
    await asyncio.wait_for(serving, WAIT_S)


async def ask(method: str, url: str, tls: ssl.SSLContext, **options: object) -> tuple[int, str, bytes]:
    timeout = aiohttp.ClientTimeout(WAIT_S)
    async with (
        aiohttp.ClientSession(timeout=timeout) as session,
        session.request(method, url, ssl=tls, **options) as reply,  # type: ignore[arg-type]
    ):
        return reply.status, reply.headers.get("server", ""), await reply.read()
