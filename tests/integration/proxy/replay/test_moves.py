"""A transaction runs again only in the database in which it began."""

import pytest

from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import (
    ORDER,
    READ_ORDERS,
    REFUSED,
    RETRY,
    TEA,
    UNKNOWN,
    Rig,
    say,
)
from tests.integration.proxy.stage import reloaded

pytestmark = pytest.mark.slow


def test_a_transaction_is_not_replayed_in_another_database(rig: Rig) -> None:
    rig.server.sql("CREATE DATABASE green TEMPLATE postgres")
    rig.start(databases={"shop": {"dbname": "postgres"}})
    with rig.wire(database="shop") as wire:
        say(wire, "SELECT 1", "BEGIN", READ_ORDERS)
        with reloaded(rig.proxy, databases={"shop": {"dbname": "green"}}):
            rig.link.cut()
            assert say(wire, ORDER) == RETRY


def test_a_transaction_is_not_replayed_after_a_restore_in_place(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", READ_ORDERS)
        rig.proxy.life += 1
        rig.proxy.primary(rig.server.name)
        rig.until_backends("state = 'idle in transaction'", 0)
        assert (say(wire, ORDER), rig.runs()) == (RETRY, 0)


def test_a_lone_write_does_not_run_again_after_a_restore_in_place(rig: Rig) -> None:
    def restore() -> None:
        rig.proxy.life += 1
        rig.proxy.primary(rig.server.name)

    with rig.wire() as wire:
        rig.link.lose(Loss(TEA, "unsent", restore))
        assert (say(wire, ORDER), rig.runs()) in [(UNKNOWN, 0), (REFUSED, 0)]
