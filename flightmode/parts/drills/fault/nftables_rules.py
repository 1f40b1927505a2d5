"""Renders the nftables rules that cut a node off.  Pure."""

from typing import TYPE_CHECKING, Final

from flightmode.model.cluster.member import NodeKind

if TYPE_CHECKING:
    # The fault runner loads this module as root, and reads no settings.
    from flightmode.config import Config

TABLE: Final = "inet flightmode_fault"
REMOVE: Final = f"add table {TABLE}; delete table {TABLE}"
"""The nft command that ends the cut.  It may be repeated."""


def render_isolation_rules(config: Config, node: str) -> str:
    """Render rules that drop nothing until `render_timed_isolation` fills their set.

    They silence the node's own ports, and keep it from the others' etcd, heartbeats and WAL store.  SSH, a web
    entry and the cache are left alone, and a proxy on this machine still reaches the other nodes.
    """
    me = config.nodes[node]
    own = {me.api_port, me.etcd_client_port, me.etcd_peer_port, me.heartbeat_port}
    own |= {me.postgres_port} if me.kind is NodeKind.DATABASE else set()
    inward, outward = [f"th dport {_format_port_set(own)}"], [f"th sport {_format_port_set(own)}"]
    for name, other in config.nodes.items():
        if name != node:
            family = "ip6" if ":" in other.host else "ip"
            ports = _format_port_set({other.etcd_client_port, other.etcd_peer_port, other.heartbeat_port})
            inward.append(f"{family} saddr {{ {other.host} }} th sport {ports}")
            outward.append(f"{family} daddr {{ {other.host} }} th dport {ports}")
            # Only between the nodes, because another program may have that port.
            if other.kind is NodeKind.WITNESS:
                inward.append(f"{family} saddr {{ {other.host} }} th sport {other.wal_port}")
                outward.append(f"{family} daddr {{ {other.host} }} th dport {other.wal_port}")
            elif me.kind is NodeKind.WITNESS:
                inward.append(f"{family} saddr {{ {other.host} }} th dport {me.wal_port}")
                outward.append(f"{family} daddr {{ {other.host} }} th sport {me.wal_port}")
    return f"""# Made by `flightmode provision`.  Only a drill loads it.
table {TABLE}
delete table {TABLE}
table {TABLE} {{
  set cut {{ type inet_proto; flags timeout; }}
{_render_drop_chain("input", "iif", inward)}{_render_drop_chain("output", "oif", outward)}}}
"""


def render_timed_isolation(rules: str, seconds: int) -> str:
    """Return one transaction that cuts the node off.  The kernel itself ends the cut in time."""
    return f"{rules}add element {TABLE} cut {{ tcp timeout {seconds}s, udp timeout {seconds}s }}\n"


def _render_drop_chain(hook: str, interface: str, matches: list[str]) -> str:
    drops = "".join(f"    meta l4proto @cut {each} drop\n" for each in matches)
    return f"""  chain {hook} {{
    type filter hook {hook} priority filter - 10; policy accept;
    {interface} "lo" accept
{drops}  }}
"""


def _format_port_set(ports: set[int]) -> str:
    return f"{{ {', '.join(map(str, sorted(ports)))} }}"
