"""A transaction runs again only in the database in which it began."""

import pytest

from tests.integration.proxy.replay.rig import ORDER, Rig, say
from tests.integration.proxy.stage import reloaded

pytestmark = pytest.mark.slow


def test_a_transaction_is_not_replayed_in_another_database(rig: Rig) -> None:
    rig.server.sql("CREATE DATABASE green TEMPLATE postgres")
    rig.start(databases={"shop": {"dbname": "postgres"}})
    with rig.wire(database="shop") as wire:
        say(wire, "SELECT 1", "BEGIN", "INSERT INTO orders (item) VALUES ('tea')")
        with reloaded(rig.proxy, databases={"shop": {"dbname": "green"}}):
            rig.link.cut()
            assert say(wire, "COMMIT") == ["40001", "I"]
            assert say(wire, "SELECT count(*) FROM orders")[1] == "0"


def test_a_transaction_is_not_replayed_after_a_restore_in_place(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER)
        rig.proxy.life += 1
        rig.proxy.primary(rig.server.name)
        rig.until_backends("state = 'idle in transaction'", 0)
        assert (say(wire, "COMMIT"), rig.orders()) == (["40001", "I"], 0)
