"""Promotions that skip timeline numbers (B3), and what follows them, on real servers."""

import signal
from pathlib import Path

import pytest

from flightmode.model.postgres.postgres_state import PostgresRole, PostgresRunState
from flightmode.postgres.datadir import timeline_history
from tests.integration.postgres_server import Machine, Node
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]


def placeholders(node: Node) -> list[Path]:
    found = (node.config.data_dir / "pg_wal").glob("*.history")
    return sorted(path for path in found if path.stat().st_size == 0)


async def detach(node: Node) -> None:
    await node.server.detach()
    await node.until("no receiver is left", lambda seen: seen.receiver is None)


async def promote(node: Node, *skipped: int) -> tuple[int, ...]:
    """Promote as the agent does, and return the timelines of the new history."""
    await detach(node)
    await node.server.promote(skipped)
    seen = await node.until("it is a primary", lambda seen: seen.run is PostgresRunState.PRIMARY)
    await node.server.prepare_primary(tuple(peer.name for peer in node.config.peers))
    assert seen.history is not None
    return seen.history.timelines


async def has_rows(node: Node, *rows: int) -> None:
    expected = [(row,) for row in rows]
    await until(lambda: node.sql("SELECT i FROM rows ORDER BY i"), "the rows", equals=expected)


async def start(machine: Machine, *standbys: str) -> list[Node]:
    ams = await machine.primary("ams")
    await ams.sql("CREATE TABLE rows AS SELECT 1 AS i")
    return [ams, *[await machine.standby(name, ams) for name in standbys]]


async def test_a_promotion_skips_numbers_also_after_one_that_was_given_up(machine: Machine) -> None:
    ams, fra = await start(machine, "fra")
    timeline_history.add_placeholders(fra.config, (2, 3, 4, 5))
    await fra.stop(signal.SIGQUIT)
    await fra.start(PostgresRole.STANDBY, ams)
    assert await promote(fra, 2, 3) == (1, 4)
    assert [path.name for path in placeholders(fra)] == ["00000002.history", "00000003.history"]


async def test_all_nodes_go_on_across_skipped_numbers(machine: Machine) -> None:
    ams, fra, lhr = await start(machine, "fra", "lhr")
    await detach(lhr)
    await ams.sql("INSERT INTO rows VALUES (2)")
    await has_rows(fra, 1, 2)
    await detach(fra)
    await ams.sql("INSERT INTO rows VALUES (99)")
    await ams.stop(signal.SIGKILL)
    assert await promote(fra, 2, 3) == (1, 4)
    await fra.sql("INSERT INTO rows VALUES (3)")

    # A directory that was restored in place, or cloned, has no placeholders.
    for path in placeholders(fra):
        path.unlink()
    await fra.server.prepare_primary(("ams", "lhr"))
    await lhr.server.follow("fra")
    await has_rows(lhr, 1, 2, 3)
    # Its control file may still name timeline 1.
    await lhr.stop(signal.SIGKILL)
    await lhr.start(PostgresRole.STANDBY, fra)
    await ams.server.rewind("fra")
    await ams.start(PostgresRole.STANDBY, fra)
    await fra.sql("INSERT INTO rows VALUES (4)")
    for node in (ams, lhr):
        await has_rows(node, 1, 2, 3, 4)

    await fra.stop(signal.SIGKILL)
    assert await promote(lhr) == (1, 4, 5)
    await lhr.sql("INSERT INTO rows VALUES (5)")
    await ams.server.follow("lhr")
    await fra.server.rewind("lhr")
    await fra.start(PostgresRole.STANDBY, lhr)
    for node in (ams, fra):
        await has_rows(node, 1, 2, 3, 4, 5)


async def test_the_owner_of_a_skipped_number_rejoins_and_leads_again(machine: Machine) -> None:
    ams, fra = await start(machine, "fra")
    await ams.stop(signal.SIGKILL)
    assert await promote(fra) == (1, 2)
    await fra.sql("INSERT INTO rows VALUES (99)")
    await fra.stop(signal.SIGKILL)
    await ams.start(PostgresRole.STANDBY)
    assert await promote(ams, 2, 3) == (1, 4)
    await ams.sql("INSERT INTO rows VALUES (2)")
    await fra.server.clone("ams")
    await fra.start(PostgresRole.STANDBY, ams)
    await ams.sql("INSERT INTO rows VALUES (3)")
    await has_rows(fra, 1, 2, 3)

    await ams.stop(signal.SIGKILL)
    assert await promote(fra) == (1, 4, 5)
    await fra.sql("INSERT INTO rows VALUES (4)")
    await ams.server.rewind("fra")
    await ams.start(PostgresRole.STANDBY, fra)
    await has_rows(ams, 1, 2, 3, 4)
