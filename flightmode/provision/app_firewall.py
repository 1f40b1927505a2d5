"""Keeps the application from link-local addresses, and off Flightmode's ports.  Pure.

A provider serves a machine's secrets at a link-local address.  And a process on one of our ports
gets the passwords and requests that are meant for us.
"""

from dataclasses import replace
from typing import Final

from flightmode.config import Config
from flightmode.model import app
from flightmode.provision.app_units import SLICE
from flightmode.provision.desired import PUBLIC, UNITS, Bundle, File, Wanted, unit_files
from flightmode.provision.units import quoted

GUARD: Final = "flightmode-guard.service"
RULES: Final = f"{app.DIRECTORY}/firewall.nft"
_TABLE: Final = "inet flightmode_app"
_LOAD: Final = f"/usr/sbin/nft -f {RULES}"

REMOVAL: Final = f"""[ ! -e {UNITS}/{GUARD} ] || systemctl disable --quiet --now {GUARD}
rm -f {UNITS}/{GUARD}
! nft list table {_TABLE} >/dev/null 2>&1 || nft delete table {_TABLE}
"""


def add_app_firewall(_config: Config, host: Wanted, _: Bundle) -> Wanted:
    """Add the rules and their unit.  All parts that have ports must be there already."""
    if not host.app_files:
        return host
    ports = sorted({*host.ports, *host.entry_ports, *host.cache_ports})
    denied = "".join(f"SocketBindDeny=tcp:{each}\n" for each in ports).encode()
    limits = f"{UNITS}/{SLICE}"
    files = (
        *(
            replace(each, content=each.content + denied) if each.path == limits else each
            for each in host.files
        ),
        File(RULES, render_rules(ports).encode(), PUBLIC, (GUARD,), judge="nft -c -f -"),
        *unit_files({GUARD: _render_unit(ports)}),
    )
    packages = tuple(dict.fromkeys((*host.packages, "nftables")))
    return replace(host, packages=packages, files=files, units=(*host.units, GUARD))


def render_rules(ports: list[int], user: str = app.USER) -> str:
    """Render the rules.  Some providers' DNS servers are link-local too, so they stay open."""
    return f"""# Made by `flightmode provision`.
table {_TABLE}
delete table {_TABLE}
table {_TABLE} {{
  chain refuse {{
    meta l4proto tcp reject with tcp reset
    reject
  }}
  chain application {{
    tcp sport {{ {", ".join(map(str, ports))} }} tcp flags & (syn | ack) == syn | ack drop
    meta l4proto {{ tcp, udp }} th dport 53 accept
    ip daddr 169.254.0.0/16 goto refuse
    ip6 daddr {{ fe80::/10, fd00:ec2::254 }} goto refuse
  }}
  chain output {{
    type filter hook output priority filter; policy accept;
    meta skuid "{user}" jump application
  }}
}}
"""


def _render_unit(ports: list[int]) -> str:
    """Debian 12's systemd ignores `SocketBindDeny=`.  There the rules keep clients from such a
    socket, and this unit frees the port.  It also loads the rules again after a flush."""
    which = " or ".join(f"sport = :{each}" for each in ports)
    told = 'echo "the application is killed, because it listens on a port of Flightmode"'
    watch = (
        f"uid=$(id -u {app.USER}); while sleep 5; do "
        f'if ss -Htlne "{which}" | grep -qw "uid:$uid"; then '
        f"{told}; systemctl kill --signal=KILL {SLICE}; fi; "
        f"/usr/sbin/nft list table {_TABLE} >/dev/null 2>&1 || {_LOAD}; done"
    )
    return f"""[Unit]
Description=Flightmode: keeps your application from link-local addresses and Flightmode's ports
After=nftables.service
Before=network-online.target
StartLimitIntervalSec=0

[Service]
ExecStartPre={_LOAD}
ExecStart=/bin/sh -c {quoted(watch)}
Restart=always
RestartSec=2
CapabilityBoundingSet=CAP_NET_ADMIN
NoNewPrivileges=yes
ProtectSystem=strict
ProtectHome=yes

[Install]
WantedBy=multi-user.target
"""
