"""The setup that `test_etcd_joining.py` shares with other tests."""

from flightmode.config import Config, parse_config
from tests.integration.etcd_cluster import EtcdCluster

NODES = ("m0", "m1", "m2")


def config_of(etcd: EtcdCluster) -> Config:
    lines = ["[cluster]", 'name = "it"', "postgres_major = 15"]
    for i, name in enumerate(NODES):
        port = etcd.peer_url(i).rpartition(":")[2]
        lines += [f"[nodes.{name}]", 'host = "127.0.0.1"', f"etcd_peer_port = {port}"]
        # These ports are unused, but the settings must differ between nodes on one host.
        others = ("etcd_client_port", "api_port", "heartbeat_port", "postgres_port")
        lines += [f"{each} = {100 * i + n}" for n, each in enumerate(others, start=1)]
    return parse_config("\n".join(lines), name="it")
