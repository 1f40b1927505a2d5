"""A real member of etcd shows whether its cluster still runs."""

import asyncio
import shutil
from pathlib import Path

import pytest

from flightmode.config.schema import NodeSettings
from flightmode.provision.service_probes.etcd_quorum_probe import ALONE, MAJORITY, probe_etcd
from flightmode.provision.service_probes.old_nodes_probe import DEFAULT_PORTS, NONE_FOUND, find_sign_of_life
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


async def test_a_node_without_a_majority_is_a_sign_of_life(tmp_path: Path) -> None:
    toml = tmp_path / "flightmode.toml"

    async def look(cluster: str, *bare: str) -> str:
        return await asyncio.to_thread(find_sign_of_life, toml, tmp_path, cluster, bare)

    assert await look("shop") == NONE_FOUND
    async with EtcdCluster(2) as etcd:
        for source, name in zip(etcd.client_files(), ("ca.crt", "node.crt", "node.key"), strict=True):
            shutil.copy(source, tmp_path / name)
        gone, left = (etcd.endpoint(each).rpartition(":")[2] for each in (1, 0))
        node = f'host = "127.0.0.1"\napi_port = {gone}\netcd_peer_port = {left}'
        toml.write_text(f'[cluster]\nname = "shop"\n[nodes.fra]\n{node}\n')
        etcd.kill(1)
        assert await look("shop") == "its node fra answers at 127.0.0.1"
        assert await look("shop", "127.0.0.1") == NONE_FOUND
        etcd.kill(0)
        assert await look("shop") == NONE_FOUND
        assert await look("blog") == "it belongs to the cluster shop"


def test_the_probe_knows_the_default_ports() -> None:
    assert {key: NodeSettings.model_fields[key].default for key in DEFAULT_PORTS} == DEFAULT_PORTS
