"""Renders the systemd unit of etcd, which starts behind `daemon/etcd_guard.py`."""

from pathlib import Path

from flightmode.config import Config
from flightmode.config.derived.derived_values import etcd_endpoints
from flightmode.config.derived.etcd_command import etcd_argv, etcd_environment, etcd_initial_cluster
from flightmode.model.cluster.etcd_start import ENDPOINTS_VARIABLE, GUARD_DIR, STARTS
from flightmode.model.hosts.host_process_releases import CURRENT, RELEASE_PYTHON
from flightmode.provision.desired.kept_memory import ETCD_KEEPS_MB
from flightmode.provision.desired.systemd_units import (
    AFTER_NETWORK,
    ALWAYS,
    BEHIND_FIREWALL,
    ETCD_TLS,
    NO_PRIVILEGES,
    RETIRED,
    escape_specifiers,
    quote_argument,
    render_sandbox_options,
)

_ETCD_DATA = Path("/var/lib/flightmode-etcd")
# A host may keep a release that has no guard, or return to one.
_GUARDS_ETCD = (
    f'ls {CURRENT}/lib/python3*/site-packages/flightmode/daemon/etcd_guard.py >/dev/null 2>&1 || exec "$@"; '
    f'exec {RELEASE_PYTHON} -I -m flightmode.daemon.etcd_guard start {GUARD_DIR} "$@"'
)
_COUNTS_ONLY_CRASHES = f'[ "$EXIT_CODE" != killed ] || rm -f /run/{_ETCD_DATA.name}/{STARTS}'


def etcd_unit(config: Config, node: str, user: str, *, retired: bool = False) -> str:
    """Render etcd's unit.  Its start may wait for the other members without a limit.

    `retired` says whether there is a certificate revocation list.
    """
    argv = etcd_argv(config, node, _ETCD_DATA, ETCD_TLS)
    argv += [f"--client-crl-file={RETIRED}", f"--peer-crl-file={RETIRED}"] if retired else []
    command = " ".join(
        ["/bin/sh -c", quote_argument(_GUARDS_ETCD), "etcd /usr/bin/etcd", *map(quote_argument, argv[1:])]
    )
    environment = "".join(f"Environment={name}={value}\n" for name, value in etcd_environment(config, node).items())
    return f"""[Unit]
Description=Flightmode: etcd
{AFTER_NETWORK}After=flightmode-firewall.service
Wants=flightmode-firewall.service
{ALWAYS}
[Service]
Type=notify
NotifyAccess=all
User={escape_specifiers(user)}
{environment}{BEHIND_FIREWALL}ExecStart={command}
ExecStopPost=-/bin/sh -c {quote_argument(_COUNTS_ONLY_CRASHES)}
SyslogIdentifier=etcd
StateDirectory={_ETCD_DATA.name} {Path(GUARD_DIR).name}
StateDirectoryMode=0700
RuntimeDirectory={_ETCD_DATA.name}
RuntimeDirectoryPreserve=restart
Restart=always
RestartSec=1
TimeoutStartSec=infinity
LimitNOFILE=65536
OOMScoreAdjust=-900
Nice=-5
CPUWeight=1000
MemoryLow={ETCD_KEEPS_MB}M
{render_sandbox_options()}{NO_PRIVILEGES}ProtectProc=invisible

[Install]
WantedBy=multi-user.target
"""


def render_etcd_peers_drop_in(config: Config) -> str:
    """Render the drop-in with etcd's members, which only a start without usable data reads.

    It is separate from the unit, so that replacing a node doesn't restart etcd everywhere.
    """
    return f"""[Service]
Environment="ETCD_INITIAL_CLUSTER={etcd_initial_cluster(config)}"
Environment="{ENDPOINTS_VARIABLE}={" ".join(etcd_endpoints(config))}"
"""
