"""A standby keeps the commits that its leader has lost on their common timeline, until `reinit` (FM633)."""

from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.decide.only_copy import judge_old_data
from flightmode.errors import SourceNotReady
from flightmode.model.postgres.old_data import OldDataFate
from simulator.complete_standby import SimCompleter
from simulator.conditions import fair
from simulator.fault import Fault
from simulator.replication import Receiver
from simulator.run import Plan, Result, run
from simulator.wal_comparison import SimWalComparison
from tests.simulation.stories import leaders, states, story

pytestmark = pytest.mark.slow

LOSS = (
    Fault(10, "forget", "ams", other="kill postgres", amount=26),
    Fault(30, "power", "fra", 8),
    Fault(36, "replace witness", lasts_s=1),
)
REINIT_S = 95


@pytest.mark.parametrize(
    "faults",
    [
        (),
        (Fault(70, "kill agent", "fra", 1),),
        (Fault(70, "kill postgres", "fra"),),
        (Fault(70, "power", "fra", 1),),
        (Fault(68, "lose slot", "fra"), Fault(70, "power", "fra", 1)),
        (Fault(48, "power", "ams", 1), Fault(70, "power", "fra", 1)),
    ],
    ids=lambda faults: ", ".join(map(str, faults)),
)
def test_it_follows_again_only_after_a_reinit(faults: tuple[Fault, ...]) -> None:
    reinit = Fault(REINIT_S, "ask", "fra", other="reinit")
    result = run(Plan(7, fair(), (*LOSS, *faults, reinit), REINIT_S + 10, witness=True))
    steps = [what for at_s, who, what in result.history.story if who == "fra" and at_s < REINIT_S]
    assert leaders(result) == ["ams"], story(result)
    assert not any(state.sync for at_s, state in states(result) if 36 < at_s < REINIT_S), story(result)
    assert steps[-1].startswith("following: ahead"), story(result)
    assert states(result)[-1][1].sync == ("fra",)
    assert result.violations == []


@pytest.mark.parametrize(
    "faults",
    [(), (Fault(55, "kill agent", "ams", 1),), (Fault(55, "power", "ams", 1),), (Fault(55, "lose slot", "fra"),)],
    ids=str,
)
def test_it_is_marked_although_the_leader_has_passed_it(
    faults: tuple[Fault, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    connected_s, connect = [], Receiver.connect

    def note_connection(receiver: Receiver) -> None:
        connected_s.append(receiver.server.loop.time())
        connect(receiver)

    monkeypatch.setattr(Receiver, "connect", note_connection)
    loss = (Fault(26, "forget", "ams", other="kill postgres", amount=10), Fault(30, "power", "fra", 40), LOSS[-1])
    reinit = Fault(REINIT_S, "ask", "fra", other="reinit")
    result = run(Plan(7, fair(), (*loss, *faults, reinit), REINIT_S + 10, witness=True))
    steps = [what for at_s, who, what in result.history.story if who == "fra" and 70 < at_s < REINIT_S]
    assert not any("streaming" in each for each in steps), story(result)
    assert not any(70 < at_s < REINIT_S for at_s in connected_s), story(result)
    assert steps[-1].startswith("following: ahead"), story(result)
    assert (states(result)[-1][1].sync, states(result)[-1][1].ahead) == (("fra",), ())
    assert result.violations == []


def test_it_marks_itself_under_a_leader_that_lists_nobody(monkeypatch: pytest.MonkeyPatch) -> None:
    """A leader of an older release lists nobody."""
    monkeypatch.setattr("flightmode.decide.standbys_ahead._find_standbys", lambda *_: ())
    test_it_follows_again_only_after_a_reinit((Fault(70, "power", "fra", 1),))
    test_it_is_marked_although_the_leader_has_passed_it((), monkeypatch)


def test_a_leader_that_was_reset_to_a_clean_stop_leaves_its_timeline() -> None:
    """Only the standby's PostgreSQL gets the later WAL, so no record and no other copy shows it."""
    before = (
        Fault(18, "kill agent", "fra", 40),
        Fault(18, "hang witness", lasts_s=12),
        Fault(18, "cut storage", lasts_s=12),
        Fault(20, "ask", "ams", other="restart"),
    )
    told = run(Plan(7, fair(), before, 25, witness=True)).history.story
    stopped_s = next(at_s for at_s, _, what in told if at_s > 20 and what.startswith("leading: start"))
    reset = (Fault(stopped_s, "forget", "ams", 5, amount=6), Fault(stopped_s + 6, "power", "fra", 35))
    result = run(Plan(7, fair(), (*before, *reset), 80, witness=True))
    assert "the WAL of fra is unknown" in story(result), story(result)
    assert result.violations == []


@pytest.mark.parametrize("how", ["kill postgres", "memory"])
def test_it_is_marked_although_its_agent_saw_none_of_the_lost_wal(how: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if how == "memory":
        # Such a primary never stops, so it may pass every record before its agent reads them.
        monkeypatch.setattr("flightmode.decide.standbys_ahead._is_lost", lambda *_: False)
    loss = (Fault(20, "kill agent", "fra", 50), Fault(26, "forget", "ams", other=how, amount=10), LOSS[-1])
    result = run(Plan(7, fair(), (*loss, Fault(REINIT_S, "ask", "fra", other="reinit")), REINIT_S + 10, witness=True))
    steps = [what for at_s, who, what in result.history.story if who == "fra" and at_s < REINIT_S]
    assert steps[-1].startswith("following: ahead"), story(result)
    assert (states(result)[-1][1].sync, states(result)[-1][1].ahead) == (("fra",), ())
    # The primary goes on without those rows, although the standby's PostgreSQL could be reached.
    assert [each.invariant for each in result.violations] == ["S14"]


def boot_after_unseen_loss(monkeypatch: pytest.MonkeyPatch, *faults: Fault, down_s: float = 10) -> Result:
    """ams acknowledges rows alone after its reset, and boots beside a standby that has more of the older WAL."""
    for name in ("_is_lost", "_was_set_back"):
        monkeypatch.setattr(f"flightmode.decide.standbys_ahead.{name}", lambda *_: False)
    loss = (
        Fault(10, "cut storage", lasts_s=35),
        Fault(12, "forget", "ams", other="memory", amount=30),
        Fault(38, "power", "fra", 15),
        Fault(42, "replace witness", lasts_s=1),
        Fault(52, "power", "ams", down_s),
    )
    return run(Plan(7, fair(), (*loss, *faults), REINIT_S + 10, witness=True))


def test_a_longer_standby_with_other_bytes_does_not_get_the_lead(monkeypatch: pytest.MonkeyPatch) -> None:
    result = boot_after_unseen_loss(monkeypatch, Fault(REINIT_S, "ask", "fra", other="reinit"))
    steps = [what for at_s, who, what in result.history.story if who == "fra" and at_s < REINIT_S]
    assert leaders(result) == ["ams"], story(result)
    assert steps[-1].startswith("following: ahead"), story(result)
    assert (states(result)[-1][1].sync, states(result)[-1][1].ahead) == (("fra",), ())
    assert result.violations == [], story(result)


@pytest.mark.parametrize("compares", [True, False])
def test_only_the_bytes_of_a_shorter_witness_stop_a_forced_failover(
    compares: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not compares:
        monkeypatch.setattr(SimCompleter, "has_other_wal", AsyncMock(return_value=False))
    asked = (Fault(60, "ask", "fra", other="failover"), Fault(REINIT_S, "ask", "fra", other="reinit"))
    result = boot_after_unseen_loss(monkeypatch, *asked, down_s=20)
    assert [each.invariant for each in result.violations] == ([] if compares else ["S14"]), story(result)
    assert leaders(result) == (["ams"] if compares else ["ams", "fra"])
    assert ("the witness has other WAL" in story(result)) == compares


def test_a_leader_that_cannot_compare_keeps_its_data_with_an_alarm(monkeypatch: pytest.MonkeyPatch) -> None:
    fates = []

    def note_fate(*facts: Any) -> OldDataFate:
        fates.append(judge_old_data(*facts))
        return fates[-1]

    monkeypatch.setattr("flightmode.agent.action_executor.judge_old_data", note_fate)
    monkeypatch.setattr(SimWalComparison, "match_wal", Mock(side_effect=SourceNotReady("it is recycled")))
    result = boot_after_unseen_loss(monkeypatch)
    assert (leaders(result), fates) == (["ams", "fra"], [OldDataFate.AHEAD]), story(result)
    assert (states(result)[-1][1].sync, states(result)[-1][1].unmatched_timeline) == (("ams",), 0)


@pytest.mark.parametrize("can_compare", [True, False])
def test_a_standby_outside_the_sync_set_saves_what_a_disk_forgot(
    can_compare: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not can_compare:
        monkeypatch.setattr(SimWalComparison, "match_wal", Mock(side_effect=SourceNotReady("it is recycled")))
    faults = (Fault(12, "forget", "ams", 10, amount=10), Fault(18, "power", "fra", 6))
    result = run(Plan(7, fair(), faults, 50, witness=True))
    assert leaders(result) == ["ams", "fra"], story(result)
    assert ("could not be compared" in story(result)) != can_compare
    assert result.violations == []
