"""A running cluster is green only while the next single failure would cost nothing."""

from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio

from flightmode.demo.lab.loopback_lab import LoopbackLab
from tests.integration.live_cluster import SLOW_DETECTION, Live, Shared, needs_servers
from tests.wait import until

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    needs_servers,
    pytest.mark.asyncio(loop_scope="module"),
]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared() -> AsyncIterator[Shared]:
    cluster = Shared(LoopbackLab, timing=SLOW_DETECTION)
    yield cluster
    await cluster.close()


async def _tells(here: Live, *codes: str) -> Any:
    """Wait until the status has exactly these findings, and return it."""
    return await here.shows(
        lambda status: {each["code"] for each in status["findings"]} == set(codes),
        f"status tells {codes or 'nothing'}",
    )


async def test_a_member_of_etcd_that_is_down_is_told_before_the_next_failure(here: Live) -> None:
    assert (await _tells(here))["green"] is True
    assert (await here.types("status", "--strict")).status == 0
    member = here.cluster.find_process("wit", "etcd")
    member.kill()
    await member.wait()
    status = await _tells(here, "FM661")
    assert "etcd member on wit is unhealthy" in status["findings"][0]["what"]
    assert (await here.types("status", "--strict")).status == 1
    health = await here.asks("ams", "/health")
    assert (health.status, health.json["green"]) == (200, False), "a load balancer goes on"
    assert (await here.asks("ams", "/health?strict")).status == 503

    async def fra_measures_it() -> bool:
        return 'flightmode_lacking{code="FM661"' in (await here.asks("fra", "/metrics")).text

    await until(fra_measures_it, "fra to find it too")
    await here.cluster.start_etcd("wit")
    await _tells(here)
