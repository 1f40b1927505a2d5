"""Keeps the application from link-local addresses, and off Flightmode's ports.  Pure.

A provider's metadata service has a link-local address, and serves the machine's secrets.  A process that listens on
one of Flightmode's ports would get the passwords and requests that are meant for Flightmode.
"""

from dataclasses import replace
from typing import Final

from flightmode.config import Config
from flightmode.model.app import app_paths
from flightmode.parts.app.machines.image_access import FIREWALL_RULES, FIREWALL_TABLE, IMAGE_RULES, WEB_PORT_FILE
from flightmode.parts.app.machines.provision.port_guard_template import REFUSE_CHAIN, render_port_watch
from flightmode.parts.app.machines.provision.units import SLICE
from flightmode.provision.desired.desired_state import PUBLIC, UNITS, DesiredFile, DesiredHost, HostBundle, unit_files
from flightmode.provision.desired.systemd_units import quote_argument

GUARD: Final = "flightmode-guard.service"
_DENY: Final = "SocketBindDeny=tcp:"
_LOAD: Final = f"/usr/sbin/nft -f {FIREWALL_RULES}"

REMOVAL: Final = f"""[ ! -e {UNITS}/{GUARD} ] || systemctl disable --quiet --now {GUARD}
rm -f {UNITS}/{GUARD}
! nft list table {FIREWALL_TABLE} >/dev/null 2>&1 || nft delete table {FIREWALL_TABLE}
"""


def add_app_firewall(config: Config, host: DesiredHost, _: HostBundle) -> DesiredHost:
    """Add the rules, and the guard that loads them.  All parts must have added their ports to `host` already."""
    if not host.app_files:
        return host
    web_port = DesiredFile(WEB_PORT_FILE, f"define web_port = {config.entry.port}\n".encode(), PUBLIC, (GUARD,))
    files = (
        *host.files,
        web_port,
        DesiredFile(FIREWALL_RULES, b"", PUBLIC, (GUARD,), judge="nft -c -f -"),
        *unit_files({GUARD: ""}),
    )
    packages = tuple(dict.fromkeys((*host.packages, "nftables", "iproute2")))
    return guard_host_ports(replace(host, packages=packages, files=files, units=(*host.units, GUARD)))


def guard_host_ports(host: DesiredHost) -> DesiredHost:
    """Write the host's ports into the guard's files.  Called again after planning, which can remove a port."""
    if GUARD not in host.units:
        return host
    ports = sorted({*host.ports, *host.entry_ports, *host.cache_ports})
    texts = {FIREWALL_RULES: render_rules(ports), f"{UNITS}/{GUARD}": _render_unit(ports)}
    deny_lines = "".join(f"{_DENY}{port}\n" for port in ports)
    for file in host.files:
        if file.path == f"{UNITS}/{SLICE}":
            texts[file.path] = file.content.decode().partition(_DENY)[0] + deny_lines
    files = (replace(file, content=texts[file.path].encode()) if file.path in texts else file for file in host.files)
    return replace(host, files=tuple(files))


def render_rules(ports: list[int]) -> str:
    """Render the rules.  Some providers' DNS servers are link-local too, so they stay open.

    They drop all that the application sends from our ports, not only its handshakes.  The kernel
    answers for a full queue with a SYN cookie, and that packet has no user.
    """
    return f"""# Made by `flightmode provision`.
table {FIREWALL_TABLE}
delete table {FIREWALL_TABLE}
table {FIREWALL_TABLE} {{
{REFUSE_CHAIN}
  chain application {{
    tcp sport {{ {", ".join(map(str, ports))} }} drop
    meta l4proto {{ tcp, udp }} th dport 53 accept
    ip daddr 169.254.0.0/16 goto refuse
    ip6 daddr {{ fe80::/10, fd00:ec2::254 }} goto refuse
  }}
  chain output {{
    type filter hook output priority filter; policy accept;
    meta skuid "{app_paths.USER}" jump application
    meta skuid {app_paths.PRODUCTION.container_ids} jump application
  }}
}}
include "{WEB_PORT_FILE.replace(".nft", "*.nft")}"
include "{IMAGE_RULES.replace(".nft", "*.nft")}"
"""


def render_guard_script(ports: list[int]) -> str:
    """Render the guard's loop.  It kills an application that listens on our ports, and reloads flushed rules."""
    log = 'echo "the application is killed, because it listens on a port of Flightmode"'
    kill = f"{log}; systemctl kill --signal=KILL {SLICE} || exit 1"
    load = f"/usr/sbin/nft list table {FIREWALL_TABLE} >/dev/null 2>&1 || {_LOAD}"
    return render_port_watch(ports, app_paths.PRODUCTION, kill, 5, load)


def _render_unit(ports: list[int]) -> str:
    """Render the guard's unit.  A broken guard fails again right after each restart, so it does not appear active."""
    return f"""[Unit]
Description=Flightmode: keeps your application from link-local addresses and Flightmode's ports
After=nftables.service
Before=network-online.target
StartLimitIntervalSec=0

[Service]
ExecStartPre={_LOAD}
ExecStart=/bin/sh -c {quote_argument(render_guard_script(ports))}
Restart=always
RestartSec=5
CapabilityBoundingSet=CAP_NET_ADMIN
NoNewPrivileges=yes
ProtectSystem=strict
ProtectHome=yes

[Install]
WantedBy=multi-user.target
"""
