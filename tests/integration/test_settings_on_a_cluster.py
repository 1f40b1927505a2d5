"""Good and bad edits of flightmode.toml on a running cluster."""

import os
import shutil
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
import pytest_asyncio

from flightmode.config import locations_of
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.model.node_users import POSTGRES_TLS
from tests.integration.live_cluster import SLOW_DETECTION, Live, Shared, needs_servers

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.timeout(150),
    pytest.mark.asyncio(loop_scope="module"),
    needs_servers,
]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared() -> AsyncIterator[Shared]:
    made = Shared(LoopbackLab, timing=SLOW_DETECTION)
    yield made
    await made.close()


@contextmanager
def edited(here: Live, old: str, new: str) -> Iterator[None]:
    """Change the flightmode.toml that all nodes read, and restore it afterwards."""
    path = here.cluster.directory / "flightmode.toml"
    before = path.read_text()
    assert old in before
    path.write_text(before.replace(old, new))
    try:
        yield
    finally:
        path.write_text(before)


async def shown(here: Live, node: str, name: str) -> str:
    ((value,),) = await here.sql(node, f"SHOW {name}")
    return str(value)


async def test_a_reload_reads_what_was_edited(here: Live) -> None:
    await here.whole()
    with edited(here, "max_connections = 60", 'max_connections = 60, work_mem = "7MB"'):
        for node in ("ams", "fra"):
            await here.done("reload", node)
            assert await shown(here, node, "work_mem") == "7MB"
    for node in ("ams", "fra"):
        await here.done("reload", node)
        assert await shown(here, node, "work_mem") != "7MB"


async def test_a_reload_gives_postgres_its_own_certificate(here: Live) -> None:
    """`provision` relies on this before it closes the node's own directory."""
    await here.whole()
    for node in ("ams", "fra"):
        tls = locations_of(here.cluster.config, node).tls_dir
        own = shutil.copytree(tls, tls.with_name(POSTGRES_TLS))
        for path in (own, *own.iterdir()):
            os.chown(path, tls.stat().st_uid, -1)
        await here.done("reload", node)
        assert await shown(here, node, "ssl_cert_file") == str(own / "node.crt")
        conf = locations_of(here.cluster.config, node).data_dir / "flightmode.conf"
        assert f"{tls}/" not in conf.read_text()
    await here.whole()


async def test_a_word_that_would_keep_everybody_out_is_refused(here: Live) -> None:
    leader = (await here.whole()).state.leader
    bad = 'max_connections = 60, session_preload_libraries = "auto_explian"'

    def warns(status: Any) -> bool:
        (node,) = [each for each in status["nodes"] if each["name"] == leader]
        return any("auto_explian" in each for each in node["warnings"])

    with edited(here, "max_connections = 60", bad):
        ran = await here.types("reload", leader)
        assert ran.status != 0
        assert 'session_preload_libraries: could not access file "auto_explian"' in ran.err
        assert await here.sql(leader, "SELECT 1") == [(1,)], "new sessions are let in"
        # A node publishes its warnings only once a second.
        await here.shows(warns, "the leader warns of the setting")
    await here.done("reload", leader)
    await here.whole()


async def test_what_only_a_new_agent_reads_is_said(here: Live) -> None:
    await here.whole()
    with edited(here, "stable_after_flap_s = 1.0", "stable_after_flap_s = 2.0"):
        ran = await here.types("reload", "ams")
    assert ran.status != 0
    assert "[timing]: takes effect only after the agent restarts" in ran.err
