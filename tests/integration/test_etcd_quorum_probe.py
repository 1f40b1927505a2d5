"""A real member of etcd shows whether its cluster still runs."""

import asyncio
import shutil
from pathlib import Path

import pytest

from flightmode.provision.etcd_quorum_probe import ALONE, MAJORITY, probe_etcd
from tests.integration.etcd_cluster import ETCD, EtcdCluster

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.skipif(ETCD is None, reason="etcd is needed")]


async def test_a_member_is_alone_only_when_the_others_are_gone(tmp_path: Path) -> None:
    async with EtcdCluster(2) as etcd:
        for source, name in zip(etcd.client_files(), ("ca.crt", "node.crt", "node.key"), strict=True):
            shutil.copy(source, tmp_path / name)
        where = ("127.0.0.1", int(etcd.endpoint(0).rpartition(":")[2]), str(tmp_path))
        assert await asyncio.to_thread(probe_etcd, *where) == MAJORITY
        etcd.kill(1)
        assert await asyncio.to_thread(probe_etcd, *where) == ALONE
