"""Debian 13's etcd replaces Debian 12's, one member after the other, as in `node replace`."""

import asyncio
import time
from contextlib import suppress
from pathlib import Path

import pytest

from flightmode.errors import StoreUnknown
from flightmode.provision.rollout.reconcile_etcd_members import (
    add_member,
    find_member_id,
    list_members,
    promote_learners,
)
from flightmode.store import keys
from flightmode.store.etcd import EtcdStore
from flightmode.store.port import Put
from hosts.pgdg import unpacked
from tests.integration import etcd_cluster
from tests.integration.etcd_cluster import EtcdCluster
from tests.integration.etcd_joining_setup import NODES, config_of
from tests.wait import WAIT_S, until

pytestmark = [pytest.mark.story, pytest.mark.timeout(600)]


async def versions(etcd: EtcdCluster) -> list[str]:
    answers = [await etcd.call(i, "maintenance/status", {}) for i in range(etcd.size)]
    return [each["version"][:3] if each else "" for each in answers]


async def test_every_mix_of_members_keeps_the_keys_and_takes_writes_under_each_leader(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    newer = await asyncio.to_thread(unpacked, tmp_path, "etcd-server", "trixie")
    async with EtcdCluster(3) as etcd:
        if await versions(etcd) != ["3.4"] * 3:
            pytest.skip("this machine's etcd is not Debian 12's")
        monkeypatch.setattr(etcd_cluster, "ETCD", str(newer / "usr/bin/etcd"))
        store = EtcdStore(etcd.endpoints(), etcd.client_tls(), clock=time.monotonic)
        config, written = config_of(etcd), {keys.seat(name) for name in NODES}

        async def is_removed(name: str) -> bool:
            number = find_member_id(await list_members(store.members), name)
            if number is not None:
                with suppress(StoreUnknown):  # The list shows the outcome.
                    await store.members.remove(number)
            return number is None

        try:
            for i, name in enumerate(NODES):
                await etcd.move_leader((i + 1) % 3)
                await until(lambda name=name: is_removed(name), f"{name} is removed")
                etcd.kill(i)
                etcd.data_dir(i).rename(tmp_path / name)
                await add_member(store.members, config, name)
                etcd.join(i, [each for each in range(3) if each != i])
                await promote_learners(store.members, config, [name], within_s=WAIT_S)
                await until(lambda: versions(etcd), equals=["3.5"] * (i + 1) + ["3.4"] * (2 - i))
                for leader in range(3):
                    await etcd.move_leader(leader)
                    put = (Put(f"/{i}/{leader}", b"x"),)
                    await until(lambda put=put: store.commit((), put), not_yet=StoreUnknown)
                    written.add(put[0].key)
            assert (await store.read("/")).entries.keys() == written
        finally:
            await store.close()
