"""Renders the nftables rules of a node.  Pure."""

import re
from collections.abc import Iterator

from flightmode.config import Config
from flightmode.model.cluster.member import NodeKind

_ADMITS = re.compile(r"saddr \{ (.*) \} (tcp|udp) dport \{ (.*) \} accept")
_END = "  }\n}\n"


def render_node_firewall(config: Config, name: str) -> str:
    """Open our ports only to the hosts that need them, and leave all other ports alone."""
    me = config.nodes[name]
    nodes = [node.host for node in config.nodes.values()]
    apps = [app.host for app in config.provision.apps.values()]
    rules = [
        render_allow_rules((me.etcd_client_port,), nodes),
        render_allow_rules((me.etcd_peer_port, me.heartbeat_port), nodes),
        render_allow_rules((me.heartbeat_port,), nodes, "udp"),
    ]
    closed = [me.etcd_client_port, me.etcd_peer_port, me.heartbeat_port]
    if me.kind is NodeKind.DATABASE:
        rules.append(render_allow_rules((me.postgres_port,), [*nodes, *apps, *config.provision.clients]))
        closed.append(me.postgres_port)
    if config.provision.api_clients:
        rules.append(render_allow_rules((me.api_port,), [*nodes, *apps, *config.provision.api_clients]))
        closed.append(me.api_port)
    return (
        "# Made by `flightmode provision`.  Without provision.api_clients the API's port is open: "
        "its certificates guard it.\n"
        "table inet flightmode_firewall\n"
        "delete table inet flightmode_firewall\n"
        "table inet flightmode_firewall {\n"
        "  chain input {\n"
        "    type filter hook input priority filter; policy accept;\n"
        '    iif "lo" accept\n'
        "    ct state established,related accept\n"
        + "".join(f"    {rule}\n" for group in rules for rule in group)
        + f"    tcp dport {{ {', '.join(map(str, closed))} }} drop\n"
        f"    udp dport {me.heartbeat_port} drop\n" + _END
    )


def add_guarded_port(rules: str, port: int, hosts: list[str]) -> str:
    """Add a TCP port that only these hosts may reach to a node's rules."""
    lines = (*render_allow_rules((port,), hosts), f"tcp dport {{ {port} }} drop")
    return rules.removesuffix(_END) + "".join(f"    {line}\n" for line in lines) + _END


def remove_guarded_port(rules: str, port: int) -> str:
    """The reverse of `add_guarded_port`."""
    return "".join(line for line in rules.splitlines(keepends=True) if f"tcp dport {{ {port} }}" not in line)


def render_allow_rules(ports: tuple[int, ...], hosts: list[str], over: str = "tcp") -> list[str]:
    """Return the rules that let these hosts or networks reach the ports."""
    listed = ", ".join(map(str, ports))
    rules = []
    for family, colons in (("ip", False), ("ip6", True)):
        chosen = list(dict.fromkeys(host for host in hosts if (":" in host) is colons))
        if chosen:
            rules.append(f"{family} saddr {{ {', '.join(chosen)} }} {over} dport {{ {listed} }} accept")
    return rules


def parse_allow_rules(rules: str) -> Iterator[tuple[str, int, str]]:
    """Yield each host, port and protocol that the rules of `render_allow_rules` in this text let in."""
    for hosts, over, ports in _ADMITS.findall(rules):
        yield from ((h, int(p), over) for h in hosts.split(", ") for p in ports.split(", "))
