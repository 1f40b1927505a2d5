"""Renders the units and the firewall rules of the cache.  Pure."""

from typing import Final

from flightmode.config import Config
from flightmode.model.app.cache import DIRECTORY, RELAY_PROGRAM, SENTINEL, USER
from flightmode.model.hosts.host_process_releases import CURRENT, RELEASE_PYTHON
from flightmode.parts.cache.provision.conf import replica_buffer_mb
from flightmode.provision.desired.nftables import render_allow_rules
from flightmode.provision.desired.systemd_units import quote_argument, render_sandbox_options

RULES: Final = f"{DIRECTORY}/rules.nft"
TABLE: Final = "inet flightmode_cache"
LOAD_RULES: Final = f"/usr/sbin/nft -f {RULES}"
_RUN_MODULE: Final = f"{RELEASE_PYTHON} -I -m flightmode.daemon"
RELOAD_SERVER: Final = f"runuser -u {USER} -- {_RUN_MODULE}.cache reload-server {DIRECTORY}"
"""Fails if more than secrets have changed, or if the host's release can't reload."""


def daemon_command(verb: str) -> str:
    """Return the shell command for a verb of `daemon/cache.py`."""
    return f"{_RUN_MODULE}.cache {verb} {DIRECTORY}"


def _render_exec_line(verb: str) -> str:
    return f"/bin/sh -c {quote_argument(f'exec {daemon_command(verb)}')}"


def _render_unit(description: str, service: str, after: str = "") -> str:
    return f"""[Unit]
Description=Flightmode: {description}
After=network.target network-online.target nftables.service{after}
Wants=network-online.target
StartLimitIntervalSec=0

[Service]
User={USER}
{service}
Restart=always
RestartSec=1
LimitNOFILE=16384
UMask=0077
CapabilityBoundingSet=
PrivateDevices=yes
RestrictNamespaces=yes
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK
{render_sandbox_options()}
[Install]
WantedBy=multi-user.target
"""


# Mutual TLS guards the ports too, so the cache must not stay down for want of the rules.
# Redis 8 and Valkey 8 exit if the host's LANG names a locale that is not installed.
_OF_A_NODE: Final = f"""Type=exec
Environment=LC_ALL=C.UTF-8
ExecStartPre=-+{LOAD_RULES}
StateDirectory={USER}
StateDirectoryMode=0700"""


def render_server_unit(memory_mb: int) -> str:
    """Render the server's unit.  PostgreSQL and etcd come first for memory, CPU and disk.

    The memory cap has room for a fork that copies every page, and for the buffers.
    """
    service = f"""{_OF_A_NODE}
RuntimeDirectory={USER}
RuntimeDirectoryMode=0700
ExecStart={_render_exec_line("server")}
ExecStop=-{_render_exec_line("hand-over")}
TimeoutStopSec=30
MemoryMax={2 * memory_mb + 2 * replica_buffer_mb(memory_mb) + 128}M
OOMScoreAdjust=500
CPUWeight=50
IOWeight=10
IOSchedulingClass=best-effort
IOSchedulingPriority=7"""
    return _render_unit("the cache's server", service, after=f" {SENTINEL}")


def render_sentinel_unit() -> str:
    """Render the Sentinel's unit."""
    service = f"{_OF_A_NODE}\nExecStart={_render_exec_line('sentinel')}\nTimeoutStopSec=10\nMemoryMax=128M"
    return _render_unit("the cache's Sentinel", service)


def render_relay_unit() -> str:
    """Render the relay's unit.

    Its clients notice a restart, so an upgrade restarts it only if this text changes.  Raise the revision to roll out
    a fix of the program.
    """
    service = f"""# Revision 1 of the relay.
Type=exec
ExecStart={CURRENT}/bin/{RELAY_PROGRAM} {DIRECTORY}
OOMScoreAdjust=-500
MemoryMax=768M"""
    return _render_unit("the cache's local address", service)


def render_firewall_rules(config: Config) -> str:
    """Render the rules that open the cache's ports only to the machines of flightmode.toml.

    They also end a removed node's connections, so that its Sentinel is not learned again.
    """
    ports = (config.cache.server_port, config.cache.sentinel_port)
    hosts = [each.host for each in (config.nodes | config.provision.apps).values()]
    admitted = "".join(f"    {rule}\n" for rule in render_allow_rules(ports, hosts))
    return f"""# Made by `flightmode provision`.
table {TABLE}
delete table {TABLE}
table {TABLE} {{
  chain input {{
    type filter hook input priority filter; policy accept;
    iif "lo" accept
    ct direction reply accept
{admitted}    tcp dport {{ {ports[0]}, {ports[1]} }} reject with tcp reset
  }}
}}
"""
