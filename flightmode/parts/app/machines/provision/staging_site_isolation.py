"""Renders what keeps the staging site apart from production: firewall, slice and sandbox.  Pure.

All of its code runs in one slice, which is bound to the firewall's unit.  So no process of it
starts before the rules are loaded.
"""

from collections.abc import Collection
from pathlib import Path
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import site_of
from flightmode.config.rules.staging_site_rules import list_production_ports
from flightmode.model.app.app_paths import PRODUCTION, STAGING
from flightmode.model.web import entry_controller_settings
from flightmode.parts.app.machines.provision.port_guard_template import REFUSE_CHAIN, render_port_watch
from flightmode.provision.desired.systemd_units import quote_argument

FIREWALL_UNIT: Final = STAGING.unit_name("firewall")
CACHE_UNIT: Final = STAGING.unit_name("cache")
RULES: Final = f"{STAGING.directory}/firewall.nft"
COPY_RULE: Final = f"{STAGING.directory}/copy.nft"
"""The file with the rule that lets the site reach the staging database.  `deploy --staging` writes it."""
MEMORY_PERCENT: Final = 20
_TABLE: Final = "inet flightmode_staging_site"
_FLAGS: Final = "tcp flags & (syn | ack)"
_VISIBLE_IN_RUN: Final = ("systemd/resolve", "systemd/journal", "resolvconf", "NetworkManager")
"""What the resolver and the log need."""

SLICE_UNIT: Final = f"""[Unit]
Description=Flightmode: your staging site
BindsTo={FIREWALL_UNIT}
After={FIREWALL_UNIT}

[Slice]
CPUWeight=10
IOWeight=10
MemoryMax={MEMORY_PERCENT}%
MemorySwapMax=0
TasksMax=10%
"""


def render_site_port_watch(ports: Collection[int]) -> str:
    """Render a loop that stops the site when it listens on one of these ports.

    The rules keep requests from such a socket, but production could not start again.
    """
    log = 'echo "the staging site is stopped, because it listens on a port of production"'
    stop = f"systemctl kill --signal=KILL {STAGING.slice}; systemctl stop {STAGING.slice}"
    return render_port_watch(ports, STAGING, f"{log}; {stop}", 2)


def render_firewall_unit(config: Config) -> str:
    """Render the unit whose process owns the rules.

    The kernel lets no other process change an owned table.  So `nft flush ruleset`, which Debian's
    nftables.service runs, leaves it alone.  The rules end with the process, so if it
    dies, the site is killed at once.  Source: nft(8), "Table flags".
    """
    watch = render_site_port_watch(list_production_ports(config))
    rules = f"echo 'include \"{RULES}\"'; exec sleep infinity"
    # If the watch fails, so does the unit.
    hold = f"{{ ({watch}); kill -KILL $$; }} & exec /usr/sbin/nft -i < <({rules})"
    wait = f"until /usr/sbin/nft list table {_TABLE} >/dev/null 2>&1; do sleep 0.1; done"
    return f"""[Unit]
Description=Flightmode: keeps your staging site away from production
After=network.target network-online.target
Wants=network-online.target

[Service]
ExecStart=/bin/bash -c {quote_argument(hold)}
ExecStartPost=/bin/sh -c {quote_argument(wait)}
ExecStopPost=-+/bin/systemctl kill --signal=KILL {STAGING.slice}
TimeoutStartSec=20
OOMScoreAdjust=-1000
CapabilityBoundingSet=CAP_NET_ADMIN
NoNewPrivileges=yes
ProtectSystem=strict
ProtectHome=yes

[Install]
WantedBy=multi-user.target
"""


def render_firewall_rules(config: Config) -> str:
    """Render the rules for the site's user.  Of the cluster's machines, it reaches only the copy.

    Production's ports are closed at every address, because a machine may have more addresses than
    flightmode.toml names.  Only the entry gets answers, so the password can't be bypassed.  A SYN
    cookie has no user, so from production's ports the rules drop more than the handshake.
    """
    staging = config.app.staging
    entry = config.entry
    own_ports = f"{{ {staging.port}{'' if config.cache.memory_mb is None else f', {staging.cache_port}'} }}"
    closed_ports = sorted(list_production_ports(config).keys() - {entry.http_port, entry.https_port})
    machine_rules = "".join(f"    {_render_address_match(host)} goto refuse\n" for host in _list_addresses(config))
    callers = f'{{ "root", "{entry_controller_settings.USER}", "{STAGING.user}", {STAGING.container_ids} }}'
    return f"""# Made by `flightmode provision`.
table {_TABLE} {{
  flags owner
  chain copy {{
  }}
{REFUSE_CHAIN}
  chain site {{
    oifname "lo" tcp sport {own_ports} {_FLAGS} != syn accept
    tcp sport {own_ports} drop
    {_FLAGS} == syn | ack drop
    tcp sport {{ {", ".join(map(str, sorted(list_production_ports(config))))} }} drop
    ip daddr 127.0.0.1 tcp dport {own_ports} accept
    meta l4proto {{ tcp, udp }} th dport 53 accept
    jump copy
    oifname "lo" goto refuse
    tcp dport {{ {", ".join(map(str, closed_ports))} }} goto refuse
{machine_rules}  }}
  chain output {{
    type filter hook output priority filter; policy accept;
    meta skuid "{STAGING.user}" jump site
    meta skuid {STAGING.container_ids} jump site
    ip daddr 127.0.0.1 tcp dport {own_ports} {_FLAGS} == syn meta skuid != {callers} goto refuse
  }}
}}
include "{COPY_RULE.replace(".nft", "*.nft")}"
"""


def render_copy_rule(host: str, port: int) -> str:
    """Render the rule that admits the site to the copy's proxy."""
    return f"add rule {_TABLE} copy {_render_address_match(host)} tcp dport {port} accept\n"


def _render_address_match(address: str) -> str:
    return f"{'ip6' if ':' in address else 'ip'} daddr {address}"


def _list_addresses(config: Config) -> list[str]:
    """Return the cluster's addresses, and the link-local ones, where a provider keeps secrets."""
    site = site_of(config)
    hosts = [node.host for node in config.nodes.values()]
    hosts += [machine.host for machine in config.provision.apps.values()]
    public = site.probed_addresses if site else ()
    return list(dict.fromkeys((*hosts, *public, "169.254.0.0/16", "fe80::/10")))


def render_isolation(config: Config) -> str:
    """Render the [Service] lines that the site's sandbox has besides production's.

    It gets an empty /run and /etc/flightmode.  That also hides a socket that is made later.
    """
    sockets = [Path(address) for address in config.postgres.also_at if address.startswith("/")]
    sockets += [] if config.proxy.socket_dir is None else [config.proxy.socket_dir]
    # Its /tmp is private already.
    hidden = [PRODUCTION.root, PRODUCTION.home, *(str(path) for path in sockets if path != Path("/tmp"))]
    shown = [STAGING.directory, STAGING.deploy_dir, *(f"/run/{name}" for name in _VISIBLE_IN_RUN)]
    lines = [
        "OOMScoreAdjust=1000",
        "TemporaryFileSystem=/run:ro /etc/flightmode:ro",
        *(f"BindReadOnlyPaths=-{path}" for path in shown),
        *(f"InaccessiblePaths={quote_argument(f'-{path}').replace('$$', '$')}" for path in hidden),
    ]
    return "".join(f"{line}\n" for line in lines)
