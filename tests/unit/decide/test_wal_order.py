"""What the sender of WAL is told, and what the primary knows of the witness."""

from dataclasses import replace

import pytest

from flightmode.decide.wal_order import build_wal_order, is_wal_order_known, summarize_witness_wal
from flightmode.model.lsn import NOWHERE, Lsn
from flightmode.model.postgres_state import PostgresRunState, PostgresView, WalRetention
from flightmode.model.view import View
from flightmode.model.witness_wal import WalSendOrder, WalSendReport, WitnessWalProgress
from tests.unit.decide import views
from tests.unit.decide.views import HERE, POLICY, PRIMARY, STREAMING, leader, store

MB = 1 << 20
NO_ETCD = store(None, reachable=False)
PROVEN = replace(PRIMARY, sync_names=("wit",), is_witness_wait_proven=True, retention=WalRetention((("fra", HERE),)))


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
    server = replace(PRIMARY, position=Lsn(5001 * MB), retention=retention)
    order = build_wal_order(leader(server=server, policy=replace(POLICY, backups=True)))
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
        (replace(PROVEN, retention=WalRetention((), HERE)), True, True, True),
        (replace(PROVEN, retention=WalRetention((), HERE)), False, False, True),
        (replace(PROVEN, retention=WalRetention()), True, False, True),
    ],
    ids=range(6),
)
def test_the_wait_is_reported_only_if_it_is_proven_and_the_wal_is_kept(
    server: PostgresView, backups: bool, is_told: bool, is_ordered: bool
) -> None:
    view = leader(server=server, policy=replace(POLICY, backups=backups))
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
    report = WalSendReport(older_logs=1)
    view = leader(server=replace(PROVEN, replicas=rows), wal_report=report)
    assert summarize_witness_wal(view) == WitnessWalProgress("wit", 7, True, report)
    assert summarize_witness_wal(leader(server=replace(PRIMARY, replicas=rows[:1]))) == WitnessWalProgress(
        "wit", None, False, None
    )
    assert summarize_witness_wal(views.follower()) is None
