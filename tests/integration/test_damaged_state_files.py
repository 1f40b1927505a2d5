"""A real cluster under load boots on files that are empty or full of NUL bytes, and its ledger stays sound."""

import asyncio
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from flightmode.config import locations_of
from flightmode.demo.cluster.host_names import NODES
from flightmode.demo.lab.namespace_lab import NamespaceLab
from tests.integration.guarded_etcd import boot_etcd, damage_etcd, empty_file, wait_for_voters, zero_file
from tests.integration.live_cluster import Live, acknowledged, needs_servers, unborn

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.hosts, pytest.mark.timeout(600), needs_servers]


def list_state_files(here: Live, name: str) -> list[Path]:
    """List all that our processes have written, and the files at the top of the data directory."""
    places = locations_of(here.cluster.config, name)
    own = (path for room in (places.state_dir, places.run_dir, here.home(name) / "guard") for path in room.rglob("*"))
    found = {path for path in own if not {places.data_dir, places.witness_wal_dir} & {*path.parents}}
    found |= {*places.data_dir.glob("*"), *places.witness_wal_dir.glob("*/*")}
    return sorted(path for path in found if path.is_file() and path.name not in ("PG_VERSION", "header.json"))


async def damage_all_nodes(here: Live, damage: Callable[[Path], None], of_etcd: str) -> None:
    leader, before = (await here.whole()).state.leader, await wait_for_voters(here.cluster)
    await asyncio.gather(*map(here.lab.power_off, NODES))
    paths = [path for name in NODES for path in list_state_files(here, name)]
    for path in paths:
        damage(path)
    damage_etcd(here.home(leader) / "etcd", of_etcd)
    print("FIGURE", damage.__name__, len(paths), sorted({path.name for path in paths}))
    await asyncio.gather(*map(here.cluster.power_on, NODES))
    assert (await wait_for_voters(here.cluster))[leader] != before[leader]


async def damage_primary(here: Live, pattern: str) -> None:
    """The standby takes over, and the damaged node gets a new copy."""
    name = (await here.whole()).state.leader
    await here.lab.power_off(name)
    zero_file(max(locations_of(here.cluster.config, name).data_dir.glob(pattern)))
    await here.cluster.power_on(name)
    await here.cluster.wait_until(lambda now: now.state.leader != name, "a failover", 30)
    await here.whole()


async def test_the_cluster_returns_by_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    async with unborn(NamespaceLab, backups=True) as here:
        monkeypatch.setattr(here.cluster, "start_etcd", partial(boot_etcd, here.cluster))
        await here.cluster.start()
        await here.cluster.make_database()
        async with here.clients() as workload:
            for damage, of_etcd in ((zero_file, "db of NULs"), (empty_file, "gone")):
                began_s = time.monotonic()
                await damage_all_nodes(here, damage, of_etcd)
                await acknowledged(workload)
                await here.whole()
                print(f"FIGURE whole after {time.monotonic() - began_s:.0f} s, {len(workload.history)} transactions")
            await damage_primary(here, "global/pg_control")
            await damage_primary(here, "pg_logical/replorigin_checkpoint")
