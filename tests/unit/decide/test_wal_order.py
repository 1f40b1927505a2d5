"""What the sender of WAL is told, and what the primary knows of the witness."""

from dataclasses import replace
from typing import Any

import pytest

from flightmode.decide.wal_order import (
    are_commits_on_witness,
    build_wal_order,
    is_wal_order_known,
    summarize_witness_wal,
)
from flightmode.model.backups.witness_wal import WalSendOrder, WalSendReport, WitnessWalProgress
from flightmode.model.cluster.view import JobKind, StoreView, View
from flightmode.model.postgres.postgres_state import PostgresRunState, PostgresView, WalRetention
from flightmode.model.wal.longest_history import Base, Copy, WalRange
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.model.wal.restorable_wal import RestorableWal
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from tests.unit.decide import views
from tests.unit.decide.views import HERE, POLICY, PRIMARY, STREAMING, leader, store

MB = 1 << 20
NO_ETCD = store(None, reachable=False)
PROVEN = replace(PRIMARY, sync_names=("wit",), is_witness_wait_proven=True, retention=WalRetention((("fra", HERE),)))
OURS = TimelineHistory(3, (TimelineSwitch(1, Lsn(50 * MB)),))
BACKED_UP = replace(POLICY, backups=True)


def restoring(*ends_mb: int, history: TimelineHistory = OURS, system: str = views.SYSTEM) -> StoreView:
    """Each storage restores up to its end."""
    copies = (Copy("", history, (WalRange(Lsn(1), Lsn(x * MB)),), (Base(Lsn(1), Lsn(2), "F"),)) for x in ends_mb)
    return replace(store(), restorable=RestorableWal(system, tuple(copies)))


@pytest.mark.parametrize(
    ("told", "keep_from"),
    [
        (restoring(100), 100),
        (restoring(100, 200), 200),
        (restoring(52), 48),
        (restoring(100, history=TimelineHistory(1)), 48),
        (restoring(100, system="1"), 0),
        (restoring(), 0),
        (store(), 0),
    ],
    ids=range(7),
)
@pytest.mark.parametrize("slot", [None, Lsn(5000 * MB)])
def test_a_lost_or_new_slot_does_not_count_as_stored(told: StoreView, keep_from: int, slot: Lsn | None) -> None:
    server = replace(PROVEN, position=Lsn(5001 * MB), history=OURS, retention=WalRetention((), slot, 4 * MB))
    for begin, is_usable in ((keep_from, keep_from > 0), (keep_from + 4, False)):
        view = leader(server=server, store=told, policy=BACKED_UP, wal_report=WalSendReport(begin=Lsn(begin * MB)))
        assert build_wal_order(view) == WalSendOrder(3, "wit", Lsn(keep_from * MB), is_awaited=True)
        progress = summarize_witness_wal(view)
        assert progress is not None
        assert (progress.is_awaited, progress.why_one_disk is None) == (is_usable, is_usable)


@pytest.mark.parametrize("changes", [{"job": JobKind.CLONE}, {"history": OURS}, {"history": None}])
def test_a_slot_that_was_made_in_advance_is_no_second_disk(changes: dict[str, Any]) -> None:
    view = leader(server=PROVEN, wal_report=WalSendReport(begin=HERE))
    members = tuple(replace(each, member=replace(each.member, **changes)) for each in view.store.members)
    assert are_commits_on_witness(view)
    assert not are_commits_on_witness(replace(view, store=replace(view.store, members=members)))


@pytest.mark.parametrize(
    ("members", "archived", "keep_from"),
    [
        ({}, None, 5000),
        ({"fra": 4903}, None, 4900),
        ({"fra": 4903}, 4802, 4800),
        ({"fra": 4703}, 4802, 4700),
        ({"fra": 100}, 4800, 3776),
        ({"fra": 100}, 4802, 3780),
        ({"fra": 100}, None, 100),
        ({"removed": 100, "ams": 100}, None, 5000),
    ],
)
def test_the_witness_keeps_what_the_backups_or_a_standby_lack(
    members: dict[str, int], archived: int | None, keep_from: int
) -> None:
    slots = tuple((name, Lsn(at * MB)) for name, at in members.items())
    retention = WalRetention(slots, None if archived is None else Lsn(archived * MB), 4 * MB)
    server = replace(PRIMARY, position=Lsn(5001 * MB), retention=retention, history=OURS)
    order = build_wal_order(
        leader(server=server, store=restoring(archived or 0), policy=BACKED_UP if archived else POLICY)
    )
    assert order == WalSendOrder(3, "wit", Lsn(keep_from * MB), is_awaited=False)


@pytest.mark.parametrize(
    "view",
    [
        views.follower(),
        views.follower(server=PRIMARY),
        leader(server=views.STOPPED),
        leader(server=views.STANDBY, store=NO_ETCD),
        leader(policy=replace(POLICY, nodes=POLICY.nodes[:2]), store=NO_ETCD),
        leader(store=store(replace(views.SYNC, system_identifier="1"))),
        leader(server=replace(PRIMARY, usable_walsenders=2)),
    ],
)
def test_the_sender_rests(view: View) -> None:
    assert is_wal_order_known(view)
    assert build_wal_order(view) is None


@pytest.mark.parametrize(
    ("server", "backups", "is_told", "is_ordered"),
    [
        (PROVEN, False, True, True),
        (replace(PROVEN, is_witness_wait_proven=False), False, False, True),
        (replace(PROVEN, sync_names=("fra",)), False, False, False),
        (replace(PROVEN, retention=WalRetention((), HERE)), True, False, True),
        (replace(PROVEN, retention=WalRetention((), HERE)), False, False, True),
        (replace(PROVEN, retention=WalRetention()), True, False, True),
    ],
    ids=range(6),
)
def test_the_wait_is_reported_only_if_it_is_proven_and_the_wal_is_kept(
    server: PostgresView, backups: bool, is_told: bool, is_ordered: bool
) -> None:
    view = leader(server=server, policy=replace(POLICY, backups=backups), wal_report=WalSendReport(begin=HERE))
    progress, order = summarize_witness_wal(view), build_wal_order(view)
    assert progress is not None
    assert order is not None
    assert (progress.is_awaited, order.is_awaited) == (is_told, is_ordered)


def test_the_order_stays_while_a_look_fails() -> None:
    assert not is_wal_order_known(leader(store=NO_ETCD))
    assert not is_wal_order_known(leader(server=PostgresView(PostgresRunState.SILENT)))
    assert build_wal_order(leader(store=store(reachable=False))) is not None


def test_the_lag_is_that_of_the_connection_that_confirms() -> None:
    rows = (replace(STREAMING, name="wit", flushed=NOWHERE), replace(STREAMING, name="wit", flushed=Lsn(HERE - 7)))
    report = WalSendReport(begin=HERE, older_logs=1)
    view = leader(server=replace(PROVEN, replicas=rows), wal_report=report)
    assert summarize_witness_wal(view) == WitnessWalProgress("wit", 7, True, report)
    assert summarize_witness_wal(leader(server=replace(PRIMARY, replicas=rows[:1]))) == WitnessWalProgress(
        "wit", None, False, None
    )
    assert summarize_witness_wal(views.follower()) is None
