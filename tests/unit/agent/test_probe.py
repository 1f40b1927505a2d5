"""How failed deep probes add up to the duration of a hang (S10)."""

from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.agent.primary_probe import PrimaryProber, record_probe_failure
from flightmode.agent.wakeup import Wakeup
from flightmode.errors import ServerConnectTimeout, ServerRefusedConnection, ServerSilent
from flightmode.model.postgres.postgres_state import NOT_PROBED, PrimaryProbe
from flightmode.postgres.port import PROBE_S

DEAF, STALLED = ServerConnectTimeout("no new connection"), ServerSilent("a small write")


def fail(*probes: tuple[ServerSilent, float, float]) -> PrimaryProbe:
    """Return the state after these failed probes, each with its start and end time."""
    seen = NOT_PROBED
    for failure, began_s, ended_s in probes:
        seen = record_probe_failure(seen, failure, began_s, ended_s)
    return seen


def test_a_hang_counts_from_the_begin_of_the_first_probe() -> None:
    seen = fail((DEAF, 10.0, 11.5), (DEAF, 11.6, 13.1))
    assert seen == PrimaryProbe(10.0, str(DEAF), 10.0, 13.1)


def test_a_disk_that_stalls_is_told_from_a_deaf_postmaster() -> None:
    seen = fail((DEAF, 10.0, 11.5), (STALLED, 11.6, 13.1))
    assert (seen.failing_since_s, seen.deaf_since_s) == (10.0, None)
    seen = fail((STALLED, 10.0, 11.5), (DEAF, 11.6, 13.1))
    assert (seen.failing_since_s, seen.deaf_since_s) == (10.0, 11.6)


def test_what_an_agent_stood_still_does_not_count() -> None:
    """The agent may freeze during the first probe, during a later one, or between two."""
    assert fail((DEAF, 10.0, 70.0)).failing_since_s == 70.0 - PROBE_S
    in_the_second = fail((DEAF, 10.0, 11.5), (DEAF, 11.6, 70.0))
    between = fail((DEAF, 10.0, 11.5), (DEAF, 68.5, 70.0))
    for seen in (in_the_second, between):
        assert seen.failing_since_s == seen.deaf_since_s == 70.0 - PROBE_S


def test_an_agent_that_is_slow_twice_has_not_waited_for_four_seconds() -> None:
    """Each probe took 2 s because the agent was blocked.  Postgres is healthy."""
    slow = fail((STALLED, 10.0, 12.0), (STALLED, 12.1, 14.1))
    assert slow.failing_since_s == pytest.approx(14.1 - 3.1)


async def test_refused_writes_add_up_until_one_passes_and_never_count_as_a_hang() -> None:
    clock, outcomes = (
        Mock(),
        [ServerRefusedConnection("no XIDs"), STALLED, ServerRefusedConnection("no"), None],
    )
    prober, postgres, seen = (
        PrimaryProber(clock, Wakeup()),
        Mock(probe_write=AsyncMock(side_effect=outcomes)),
        [],
    )
    for now_s in (10.0, 11.0, 12.0, 13.0):
        clock.now_s.return_value = now_s
        await prober._probe_once(postgres)
        seen.append((prober.seen.unwritten_since_s, prober.seen.failing_since_s))
    assert seen == [(10.0, None), (10.0, 11.0), (10.0, None), (None, None)]
