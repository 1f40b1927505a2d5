"""Regression tests for edge cases that lost no data, but stopped all writes."""

from dataclasses import replace

import pytest

from flightmode.errors import StoreUnknown
from flightmode.store import keys
from flightmode.store.port import Compare, Delete, Put, Txn
from simulator import store
from simulator.conditions import fair
from simulator.fault import Fault
from simulator.history import Parted
from simulator.node import CLUSTER
from tests.simulation.stories import AT_S, fenced, gap_s, leaders, play


def is_slow(client: store.SimStore) -> bool:
    """Whether etcd is slow now.  That lasts 25 s, in which it still executes every request."""
    return AT_S <= client._etcd.loop.time() < AT_S + 25.0


@pytest.mark.slow
@pytest.mark.parametrize("takes_s", [0.65, 0.95])
def test_a_store_that_answers_late_and_always_fences_nobody(monkeypatch: pytest.MonkeyPatch, takes_s: float) -> None:
    """The fence must get a confirmed renewal's deadline before the next slow renewal is sent."""

    def travels_s(self: store.SimStore) -> float:
        return takes_s / 2 if is_slow(self) else 0.001

    monkeypatch.setattr(store.SimStore, "_travel_s", travels_s)
    result = play(lasts_s=60.0)
    assert (leaders(result), fenced(result)) == (["ams"], [])
    assert gap_s(result, AT_S) < 1.0


@pytest.mark.slow
def test_a_store_that_answers_no_commit_in_time_and_carries_each_out_fences_nobody(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Reading the write back from etcd confirms it as well as the lost reply would have."""
    as_before = store.SimStore._commit

    async def answers_late(self: store.SimStore, compares: tuple[Compare, ...], ops: tuple[Put | Delete, ...]) -> Txn:
        txn = await as_before(self, compares, ops)
        if is_slow(self):
            await self._etcd.loop.sleep(store.DEADLINE_S)
            raise StoreUnknown("no answer in time")
        return txn

    monkeypatch.setattr(store.SimStore, "_commit", answers_late)
    result = play(lasts_s=60.0)
    assert (leaders(result), fenced(result)) == (["ams"], [])
    assert gap_s(result, AT_S) < 1.0


@pytest.mark.slow
@pytest.mark.parametrize("node", ["ams", "fra"])
def test_a_restart_in_a_pause_ends_before_it(node: str) -> None:
    result = play(
        Fault(AT_S, "ask", other="pause", amount=40.0),
        Fault(AT_S + 3.0, "ask", node, other="restart"),
        lasts_s=60.0,
    )
    assert leaders(result) == ["ams"]
    assert gap_s(result, AT_S) < 2.0


@pytest.mark.slow
@pytest.mark.parametrize("later_s", [0.1, 0.3, 0.5])
def test_a_pause_in_the_middle_of_a_switchover_keeps_nobody_down(later_s: float) -> None:
    result = play(
        Fault(AT_S, "ask", other="switchover"),
        Fault(AT_S + later_s, "ask", other="pause", amount=30.0),
        lasts_s=60.0,
    )
    assert gap_s(result, AT_S) < 2.0


@pytest.mark.slow
@pytest.mark.parametrize("later_s", [0.0, 0.01, 0.04])
def test_a_pause_in_the_middle_of_a_failover_lets_it_end(later_s: float) -> None:
    result = play(
        Fault(AT_S, "kill postgres", "ams"),
        Fault(AT_S + later_s, "ask", other="pause", amount=30.0),
        lasts_s=60.0,
    )
    assert leaders(result) == ["ams", "fra"]
    assert gap_s(result, AT_S) < 2.0


@pytest.mark.slow
@pytest.mark.parametrize("later_s", [0.05, 0.6])
def test_a_disk_that_stalls_in_a_restart_leaves_the_lead_to_the_standby(later_s: float) -> None:
    result = play(
        Fault(AT_S, "ask", "ams", other="restart"),
        Fault(AT_S + later_s, "stall disk", "ams", 60.0),
        lasts_s=60.0,
    )
    assert leaders(result) == ["ams", "fra"]
    assert gap_s(result, AT_S) < 20.0


@pytest.mark.slow
def test_who_is_forced_to_lead_and_would_lose_nothing_does_so_at_once() -> None:
    """The old leader's recovery is slow, so it hands over.

    That loses no data, so the forced failover need not wait for the leader to fall silent.
    """
    dark = [Fault(AT_S, "power", name, 3.0) for name in ("ams", "fra", "wit")]
    result = play(
        *dark,
        Fault(AT_S + 12.0, "ask", "fra", other="failover"),
        weather=replace(fair(), recovery_s=40.0),
        lasts_s=100.0,
    )
    assert leaders(result) == ["ams", "fra"]
    assert gap_s(result, AT_S) < 20.0


@pytest.mark.slow
@pytest.mark.parametrize("harm", ["hang fence", "kill agent"])
def test_of_two_standbys_the_one_that_can_take_over_is_counted_on(harm: str) -> None:
    result = play(
        Fault(AT_S, harm, "wit", 60.0),
        Fault(AT_S + 30.0, "power", "ams", 40.0),
        lasts_s=AT_S + 60.0,
        three=True,
    )
    assert leaders(result) == ["ams", "fra"]
    assert gap_s(result, AT_S) < 6.0


@pytest.mark.slow_but_first
@pytest.mark.parametrize("harm", ["hang agent", "kill agent"])
def test_no_switchover_begins_to_a_node_whose_agent_is_dead(harm: str) -> None:
    result = play(Fault(AT_S, harm, "fra", 40.0), Fault(AT_S + 5.0, "ask", other="switchover"), lasts_s=60.0)
    assert leaders(result) == ["ams"]
    assert gap_s(result, AT_S) < 1.0


@pytest.mark.slow
@pytest.mark.parametrize("lasts_s", [0.3, 0.45])
@pytest.mark.parametrize("apart_s", [0.55, 0.75])
def test_a_leader_that_stands_still_again_and_again_renews_and_is_not_fenced(lasts_s: float, apart_s: float) -> None:
    """The fence adds up short suspensions, and then refuses deadlines computed before them.

    The agent must still renew, although no single suspension is long enough for it to notice.
    """
    stands = [Fault(AT_S + n * apart_s, "suspend", "ams", lasts_s) for n in range(3)]
    result = play(*stands, lasts_s=50.0)
    assert (leaders(result), fenced(result)) == (["ams"], [])


@pytest.mark.slow
def test_a_term_is_taken_back_although_etcd_does_not_answer_at_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Only the old leader can change the state now, so it must retry instead of waiting."""
    as_before = store.SimStore._commit
    lost = []

    async def loses_the_first(
        self: store.SimStore, compares: tuple[Compare, ...], ops: tuple[Put | Delete, ...]
    ) -> Txn:
        takes_back = any(isinstance(op, Put) and b"did not take up" in op.value for op in ops)
        if takes_back and not lost:
            lost.append(self._etcd.loop.time())
            raise StoreUnknown("no answer in time")
        return await as_before(self, compares, ops)

    monkeypatch.setattr(store.SimStore, "_commit", loses_the_first)
    result = play(
        Fault(AT_S, "strike target", "", 25.0, "power"),
        Fault(AT_S + 0.1, "ask", other="switchover"),
        lasts_s=40.0,
    )
    assert len(lost) == 1
    assert leaders(result)[:3] == ["ams", "fra", "ams"]
    assert gap_s(result, AT_S) < 7.0


@pytest.mark.slow
def test_a_restart_whose_end_etcd_did_not_take_is_not_made_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The request is still in etcd, although PostgreSQL has already been restarted."""
    as_before = store.SimStore._commit
    lost = []

    async def loses_the_first_end(
        self: store.SimStore, compares: tuple[Compare, ...], ops: tuple[Put | Delete, ...]
    ) -> Txn:
        if not lost and any(op.key.startswith(keys.events_prefix(CLUSTER)) for op in ops):
            lost.append(self._etcd.loop.time())
            raise StoreUnknown("no answer in time")
        return await as_before(self, compares, ops)

    monkeypatch.setattr(store.SimStore, "_commit", loses_the_first_end)
    result = play(Fault(AT_S, "ask", "ams", other="restart"))
    assert len(lost) == 1
    assert len(list(result.history.of(Parted))) == 1
