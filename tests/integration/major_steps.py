"""Takes real servers through a major upgrade, in the order of `postgres/major_upgrade/port.py`."""

from dataclasses import replace
from pathlib import Path

from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.postgres.major_upgrade.rehearsal import upgrade_copy
from flightmode.postgres.major_upgrade.upgrade_steps import LocalMajorUpgrade
from flightmode.postgres.restore.scratch_server import ScratchServer
from flightmode.postgres.server import PostgresServer
from flightmode.postgres.system.run_program import run_as_postgres
from tests.integration.postgres_server import FLAVOURS, Node

LEFT = "left to you: "
"""Marks the warnings about work that a rehearsal leaves to the owner."""


def programs(major: int) -> Path:
    return FLAVOURS[str(major)].bin_dir


def of(node: Node) -> LocalMajorUpgrade:
    """Return a new object each time, as an agent that has crashed would have."""
    return LocalMajorUpgrade(node.config, programs)


async def use(node: Node, major: int) -> None:
    """Manage the node with the programs of that version from now on."""
    await node.server.close()
    node.config = replace(node.config, pg_major=major, bin_dir=programs(major))
    node.server = PostgresServer(node.config)


async def stop_both(primary: Node, standby: Node, major: int) -> None:
    for node in (primary, standby):
        await of(node).prepare(major)
    await of(primary).record_logical_slots()
    end = (await primary.stop()).position
    await standby.until("it has replayed the shutdown", lambda seen: seen.replayed > end)
    await standby.stop()


async def start_closed(primary: Node, major: int) -> None:
    await of(primary).switch_data_dir()
    await use(primary, major)
    await primary.start(PostgresRole.PRIMARY, admit=False)
    await primary.server.prepare_primary(tuple(peer.name for peer in primary.config.peers))
    await of(primary).recreate_slots()


async def release(primary: Node, standby: Node, major: int) -> None:
    """Take the steps after the swap in etcd, up to the clients' return."""
    await of(standby).switch_data_dir()
    await use(standby, major)
    await standby.start(PostgresRole.STANDBY, primary)
    name = standby.config.name
    await primary.until("it streams", lambda seen: (row := seen.find_replica(name)) and row.streaming)
    await primary.server.set_sync_names((name,))
    await primary.server.admit_clients()


async def upgrade_both(primary: Node, standby: Node, major: int) -> None:
    await stop_both(primary, standby, major)
    await of(primary).upgrade()
    await start_closed(primary, major)
    await of(standby).build_standby(primary.config.name)
    await release(primary, standby, major)


async def rehearse(node: Node, major: int, warnings: list[str]) -> None:
    """Rehearse on a copy of a running primary, which restarts.  Raises UpgradeBlocked."""
    own = node.config
    await node.stop()
    copy = ScratchServer(own, own.data_dir.with_name("trial"))
    await copy.reset_directories()
    try:
        await run_as_postgres(own, ("cp", "-aT", str(own.data_dir), str(copy.data_dir)))
        await copy.start()
        await upgrade_copy(copy, own, major, programs, lambda each: warnings.append(LEFT * each.is_left + each.text))
    finally:
        await copy.remove()
        await node.start(PostgresRole.PRIMARY)
