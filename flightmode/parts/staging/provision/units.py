"""Renders the units and firewall rules under which a staging copy runs.  Pure."""

from pathlib import Path
from typing import Final

from flightmode.config import Config, locations_of
from flightmode.model.backups.staging_copy_record import HOME, SOCKET
from flightmode.provision.desired.systemd_units import (
    STEWARD_WEIGHT,
    escape_specifiers,
    quote_argument,
    render_python_command,
    render_sandbox_options,
)

STAGING_SOCKET: Final = "flightmode-staging.socket"
STAGING: Final = "flightmode-staging@.service"
RULES: Final = "/etc/flightmode/staging.nft"
TABLE: Final = "inet flightmode_staging"

_LOAD: Final = f"/usr/sbin/nft -f {RULES}"
_THERE: Final = f"/usr/sbin/nft list table {TABLE} >/dev/null"


def render_staging_socket(config: Config) -> str:
    """Render the socket through which the steward, and no other user, starts the copy.

    It loads the firewall rules too, so that they already hold while the scrub file runs.
    """
    return f"""[Unit]
Description=Flightmode: starts a staging copy for the steward

[Socket]
ListenStream={SOCKET}
SocketUser={escape_specifiers(config.postgres.user)}
SocketMode=0600
Accept=yes
RemoveOnStop=yes
ExecStartPost=-{_LOAD}

[Install]
WantedBy=sockets.target
"""


def render_staging_unit(config: Config, node: str) -> str:
    """Render the unit of the copy and its proxy.  See `daemon/staging_runner.py`.

    File modes already keep its user out of production's files.  The unit also hides the sockets
    of `postgres.also_at`, which are open to all users.
    """
    places, postgres = locations_of(config, node), config.postgres
    bin_dir = postgres.bin_dir or f"/usr/lib/postgresql/{config.cluster.postgres_major}/bin"
    sockets = (Path(each) for each in postgres.also_at if each.startswith("/"))
    port = config.nodes[node].postgres_port
    hidden = [places.tls_dir, places.secrets_dir, places.socket_dir]
    # /tmp is the unit's own already, and PostgreSQL's socket there is not in it.
    hidden += [each if each != Path("/tmp") else each / f".s.PGSQL.{port}" for each in sockets]
    hidden = [each for each in hidden if not places.staging_dir.is_relative_to(each)]
    words = " ".join(quote_argument(str(each)) for each in (places.staging_dir / HOME, bin_dir))
    return f"""[Unit]
Description=Flightmode: staging copy
BindsTo={STAGING_SOCKET}
After={STAGING_SOCKET}
CollectMode=inactive-or-failed

[Service]
User={escape_specifiers(postgres.staging_user)}
ExecStartPre=+/bin/sh -c "{_LOAD} || {_THERE}"
ExecStart={render_python_command("-m", "flightmode.daemon.staging_runner")} {words}
StandardInput=socket
StandardError=journal
KillMode=mixed
TimeoutStopSec=20
Slice=system.slice
OOMScoreAdjust=500
Nice=10
CPUWeight={STEWARD_WEIGHT}
IOWeight={STEWARD_WEIGHT}
InaccessiblePaths={" ".join(quote_argument(f"-{each}") for each in hidden)}
{render_sandbox_options((Path(bin_dir),), (places.staging_dir.parent,))}"""


def render_staging_firewall(config: Config) -> str:
    """Render rules that keep the copy's user from the cluster's ports, on all of its machines.

    A `trust` rule for this machine, or a password in a function, would let the copy in there.
    They have a table of their own, so that a fault here can't keep the cluster from starting.
    """
    ports = {config.proxy.port}
    for each in config.nodes.values():
        ports |= {each.postgres_port, each.api_port, each.etcd_client_port, each.etcd_peer_port}
    hosts = [each.host for each in config.nodes.values()]
    hosts += [each.host for each in config.provision.apps.values()]
    places = ['oifname "lo"']
    places += [f"{'ip6' if ':' in host else 'ip'} daddr {host}" for host in dict.fromkeys(hosts)]
    whose = f'meta skuid "{config.postgres.staging_user}"'
    what = f"tcp dport {{ {', '.join(map(str, sorted(ports)))} }} reject with tcp reset"
    # With one user for both, these rules would cut off production itself.
    apart = config.postgres.staging_user != config.postgres.user
    rules = "".join(f"    {whose} {place} {what}\n" for place in places if apart)
    return f"""# Made by `flightmode provision`.
table {TABLE}
delete table {TABLE}
table {TABLE} {{
  chain output {{
    type filter hook output priority filter; policy accept;
{rules}  }}
}}
"""
