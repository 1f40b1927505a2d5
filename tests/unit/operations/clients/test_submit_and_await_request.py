"""How long a command waits for a request whose expiry the cluster puts off."""

import asyncio
from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from flightmode.errors import RequestUnfinished
from flightmode.operations.clients import submit_and_await_request
from flightmode.operations.clients.submit_and_await_request import DecisionReporter, OperatorRequest, submit_and_wait

_WAIT_S = 0.1


@pytest.mark.slow
@pytest.mark.parametrize(("follows", "put_off_s"), [(True, 1.0), (True, 0.0), (False, 1.0)])
async def test_it_waits_longer_only_while_the_cluster_works_on_the_request(
    monkeypatch: pytest.MonkeyPatch, follows: bool, put_off_s: float
) -> None:
    looks = iter(range(1, 4))

    async def fetch_outcome(_: object, name: str, followed: DecisionReporter) -> dict[str, bool] | None:
        look = next(looks)
        followed.expiries[name] = 120.0 + look * put_off_s
        await asyncio.sleep(_WAIT_S)
        return {"ok": True} if look == 3 else None

    monkeypatch.setattr(submit_and_await_request, "_fetch_outcome", fetch_outcome)
    cluster = AsyncMock()
    cluster.post.return_value = SimpleNamespace(body={"id": "r1", "expires_wall_s": 120.0})
    with nullcontext() if follows and put_off_s else pytest.raises(RequestUnfinished):
        assert await submit_and_wait(cluster, OperatorRequest("/failover", {}, _WAIT_S, None, follows)) == {"ok": True}
