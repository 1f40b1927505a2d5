"""Renders the units and the firewall rules of a web entry.  Pure."""

from typing import Final

from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import list_own_proxies
from flightmode.model.drills.drill_fault import ENTRY_RUNNER, SOCKET_VARIABLE, fault_runner_socket
from flightmode.model.hosts.host_process_releases import RELEASE_PYTHON
from flightmode.model.web import scheduler
from flightmode.model.web.entry import EntrySite
from flightmode.model.web.entry_controller_settings import DIRECTORY, HAPROXY, RULES, STATE_DIR, USER
from flightmode.model.web.floating_address import FloatingSettings
from flightmode.parts.entry.floating.provision import controller_unit_lines, haproxy_unit_lines
from flightmode.provision.desired.nftables import render_allow_rules
from flightmode.provision.desired.systemd_units import WATCHED, quote_argument, render_sandbox_options

DEBIAN_HAPROXY: Final = "haproxy.service"
RUN_DIR: Final = f"/run/{USER}"
TABLE: Final = "inet flightmode_entry"
SOFT_STOP_S: Final = 30
"""How long a stopping HAProxy serves the requests under way.  It refuses new connections."""

CONTROL: Final = f"{RELEASE_PYTHON} -I -m flightmode.daemon.entry {DIRECTORY}"
"""The controller's shell command.  It names the release itself: through the link, a running process
would import the modules of a later release."""
_WITHDRAW: Final = CONTROL.replace("daemon.entry", "daemon.withdraw")

# Mutual TLS guards the peer port too, so the site must not stay down for want of the rules.
_LOADS_RULES: Final = f"ExecStartPre=-+/usr/sbin/nft -f {RULES}"

# The entry's units keep their sockets in one directory, so it must outlive each of them.
_SHARED: Final = f"""User={USER}
StateDirectory={USER}
StateDirectoryMode=0700
RuntimeDirectory={USER}
RuntimeDirectoryMode=0700
RuntimeDirectoryPreserve=yes
Restart=always
RestartSec=1
LimitNOFILE=262144
PrivateDevices=yes
RestrictNamespaces=yes
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK
{render_sandbox_options()}"""


def render_haproxy_unit(floating: FloatingSettings | None = None) -> str:
    """Render HAProxy's unit.  It starts without the controller, and without any node.

    If `--prepare` can't run, as with a damaged release, the stored configuration serves.
    Each request under way takes 60 to 800 kB, so a crowd could fill the memory.  The kernel must
    then end HAProxy, which is back in a second, and not the database or the application.
    """
    return f"""[Unit]
Description=Flightmode: HAProxy, the entry for web traffic
After=network.target network-online.target nftables.service
Wants=network-online.target {scheduler.UNIT}
StartLimitIntervalSec=0

[Service]
Type=notify
{_LOADS_RULES}
ExecStartPre=-/bin/sh -c {quote_argument(f"exec {CONTROL} --prepare")}
ExecStart=/usr/sbin/haproxy -Ws -f {STATE_DIR}/haproxy.cfg -S {RUN_DIR}/master.sock,mode,600
{haproxy_unit_lines(floating, _WITHDRAW)}KillMode=mixed
KillSignal=SIGUSR1
TimeoutStopSec={SOFT_STOP_S}
SuccessExitStatus=143
OOMScoreAdjust=-500
MemoryMax=35%
AmbientCapabilities=CAP_NET_BIND_SERVICE
CapabilityBoundingSet=CAP_NET_BIND_SERVICE
{_SHARED}
[Install]
WantedBy=multi-user.target
"""


def render_controller_unit(floating: FloatingSettings | None = None) -> str:
    """Render the controller's unit.  Its restart applies changed files, and disturbs no request."""
    return f"""[Unit]
Description=Flightmode: the controller of HAProxy
After=network.target nftables.service {HAPROXY}
StartLimitIntervalSec=0

[Service]
Type=simple
Environment={SOCKET_VARIABLE}={fault_runner_socket(ENTRY_RUNNER)}
{_LOADS_RULES}
{controller_unit_lines(floating)}ExecStart=/bin/sh -c {quote_argument(f"exec {CONTROL}")}
{WATCHED}TimeoutStopSec=20
CapabilityBoundingSet=
{_SHARED}
[Install]
WantedBy=multi-user.target
"""


def render_firewall_rules(config: Config, site: EntrySite) -> str:
    """Render the rules that open the peer port only to the entries.

    Nothing is dropped.  After a refusal a client tries the next address at once, but after silence
    it may wait for minutes.

    The port of an application that Flightmode runs is closed too.  A server from a Procfile listens
    on all addresses, and would believe a stranger's X-Forwarded-For.
    """
    peers = [host for machine in site.machines for host in (machine.host, *machine.addresses)]
    admitted = "".join(f"    {rule}\n" for rule in render_allow_rules((site.peer_port,), peers))
    own = render_allow_rules((site.port,), list(map(str, list_own_proxies(config))))
    closing = (*own, f"tcp dport {site.port} reject with tcp reset") if config.app.command else ()
    app = "".join(f"    {rule}\n" for rule in closing)
    return f"""# Made by `flightmode provision`.
table {TABLE}
delete table {TABLE}
table {TABLE} {{
  chain input {{
    type filter hook input priority filter; policy accept;
    iif "lo" accept
{admitted}    tcp dport {site.peer_port} reject with tcp reset
{app}  }}
}}
"""
