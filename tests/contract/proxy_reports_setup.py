"""The setup that `test_proxy_reports.py` shares with other tests."""

from bench.harness.ports import free_port
from tests.integration.proxy.frames import HOST


def toml(proxy_port: int, api_ports: dict[str, object]) -> str:
    """Describe three nodes on this machine.  Nothing listens at their other ports."""
    others = ("postgres_port", "etcd_client_port", "etcd_peer_port", "heartbeat_port")
    lines = [f'[cluster]\nname = "main"\n[proxy]\nport = {proxy_port}\nstop_grace_s = 0']
    for name, port in api_ports.items():
        kind = "witness" if name == "wit" else "database"
        lines.append(f'[nodes.{name}]\nkind = "{kind}"\nhost = "{HOST}"\napi_port = {port}')
        lines += (f"{key} = {free_port()}" for key in others)
    return "\n".join(lines)
