"""The case of a job's error reaches the command, whatever its message says."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.agent.job_runner import JobRunner
from flightmode.api.routes.bodies import build_outcome_body
from flightmode.errors import FlightmodeError, RequestRefused
from flightmode.errors.base import ErrorCase
from flightmode.model.cluster.cluster_state import RequestKind, RequestOutcome
from flightmode.operations.clients import submit_and_await_request as requests


async def test_a_job_keeps_the_case_of_its_error() -> None:
    ended = asyncio.Event()
    jobs = JobRunner(Mock(), Mock(set=ended.set))
    jobs.begin("complete", 1, AsyncMock(side_effect=FlightmodeError("no", case=ErrorCase.LOSES_COMMITS))())
    await ended.wait()
    assert jobs.results[0].error_case == ErrorCase.LOSES_COMMITS


async def test_a_refusal_has_it(monkeypatch: pytest.MonkeyPatch) -> None:
    outcome = RequestOutcome("r1", RequestKind.FAILOVER, "fra", False, "no", 0.0, case=ErrorCase.LOSES_COMMITS)
    answer = Mock(body=build_outcome_body(Mock(request_id="r1", open=False, outcome=outcome)).model_dump())
    monkeypatch.setattr(requests, "_fetch_outcome", AsyncMock(return_value=answer.body))
    with pytest.raises(RequestRefused) as refusal:
        await requests.submit_and_wait(Mock(post=AsyncMock(return_value=answer)), requests.OperatorRequest("/", {}, 9))
    assert refusal.value.case == ErrorCase.LOSES_COMMITS
