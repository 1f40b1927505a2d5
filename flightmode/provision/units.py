"""The units of systemd that run Flightmode on a host."""

from collections.abc import Iterable
from ipaddress import ip_address
from math import ceil
from pathlib import Path

from flightmode.config import Config, locations_of
from flightmode.config.etcd import etcd_argv, initial_cluster
from flightmode.model.contact import bracketed

PROGRAM = "/opt/flightmode/current/bin/flightmode"

_WATCHDOG = "/dev/watchdog"
_ETCD_DATA = Path("/var/lib/flightmode-etcd")
_ETCD_TLS = Path("/etc/flightmode/etcd-tls")
RETIRED = _ETCD_TLS / "retired.crl"

# PostgreSQL may have its data, its socket and what COPY reads anywhere: no part of the file system
# is taken from its parent, nor are control groups, which that one ends it by.
_PARENT_OF_POSTGRES = """NoNewPrivileges=yes
ProtectKernelTunables=yes
ProtectKernelModules=yes
ProtectKernelLogs=yes
RestrictSUIDSGID=yes
LockPersonality=yes
"""

_TMP = ("/tmp", "/var/tmp")
_HOMES = ("/home", "/root", "/run/user")
_SYSTEM = ("/usr", "/boot", "/efi", "/etc")


def _hardened(reads: Iterable[Path] = (), writes: Iterable[Path] = ()) -> str:
    """All that it does not need is taken away; not where flightmode.toml has put what it does.

    Source: systemd.exec(5), ProtectHome, PrivateTmp, ProtectSystem.
    """
    reads, writes = list(reads), sorted(set(writes))

    def hides(*hidden: str) -> str:
        used = any(path.is_relative_to(each) for path in (*reads, *writes) for each in hidden)
        return "no" if used else "yes"

    closed = [path for path in writes if any(path.is_relative_to(each) for each in _SYSTEM)]
    opened = "".join(f"ReadWritePaths={quoted(f'-{path}')}\n" for path in closed)
    return f"""{_PARENT_OF_POSTGRES}PrivateTmp={hides(*_TMP)}
ProtectSystem=full
{opened}ProtectHome={hides(*_HOMES)}
ProtectControlGroups=yes
"""


# So whoever types `systemctl restart` has somebody renew meanwhile, too.  Not for a mere stop, as
# at the end of a host, nor after a crash (no main process is left then), which must cost no time.
_STANDS_IN = (
    "test $$MAINPID && systemctl list-jobs flightmode-agent.service | grep -q restart && "
    "systemctl start flightmode-agent-stand-in.service"
)


def _agents_means(config: Config, node: str) -> str:
    """Also of what stands in for it."""
    return f"""TimeoutStopSec=20
OOMScoreAdjust=-900
LimitNOFILE=65536
Nice=-5
CPUWeight=1000
{of_node(config, node)}"""


def of_node(config: Config, node: str) -> str:
    """What an agent or steward there may do, and see."""
    places = locations_of(config, node)
    # Copies are made beside the data.
    writes = (places.data_dir.parent, places.socket_dir, places.state_dir, places.run_dir)
    return _hardened((places.tls_dir, places.secrets_dir), writes)


# Stopped before the network is, when a host goes down: the last WAL has to reach the standby.
_AFTER_NETWORK = """After=network.target network-online.target
Wants=network-online.target
"""

# However often it has failed before, it is tried again.
_ALWAYS = "StartLimitIntervalSec=0\n"

_LOAD = "/usr/sbin/nft -f /etc/flightmode/firewall.nft"

# `Requires=` would stop it whenever somebody restarts the firewall; this acts only at its start,
# and where the rules can't be loaded nothing that listens starts.  Loaded, and not only asked for:
# whoever flushes all rules (Debian's /etc/nftables.conf begins with that) flushes ours too, and
# their unit is as active as before.  The file is one transaction that replaces the same table, so
# it may be loaded at any time, and by two at once: nftables has them one after the other.  Where
# that fails (the name of an application's host does not resolve), the rules that are there hold.
_THERE = "/usr/sbin/nft list table inet flightmode_firewall >/dev/null"
_BEHIND_FIREWALL = f'ExecStartPre=+/bin/sh -c "{_LOAD} || {_THERE}"\n'


def etcd_unit(config: Config, node: str, user: str, *, retired: bool = False) -> str:
    """The only consensus.  It may wait for its neighbours for as long as they take.

    `retired`: whether the list of certificates that it refuses is there.
    """
    argv = etcd_argv(config, node, _ETCD_DATA, _ETCD_TLS)
    argv += [f"--client-crl-file={RETIRED}"] if retired else []
    command = " ".join(["/usr/bin/etcd", *map(quoted, argv[1:])])
    return f"""[Unit]
Description=Flightmode: etcd
{_AFTER_NETWORK}After=flightmode-firewall.service
Wants=flightmode-firewall.service
{_ALWAYS}
[Service]
Type=notify
NotifyAccess=all
User={literal(user)}
{_BEHIND_FIREWALL}ExecStart={command}
Restart=always
RestartSec=1
TimeoutStartSec=infinity
LimitNOFILE=65536
OOMScoreAdjust=-900
Nice=-5
CPUWeight=1000
{_hardened()}
[Install]
WantedBy=multi-user.target
"""


def quoted(word: str) -> str:
    """One word of a command line of systemd, whatever is in it (systemd.service(5), QUOTING)."""
    escaped = literal(word).replace("$", "$$")
    if escaped and escaped.isprintable() and not any(mark in escaped for mark in " '\"\\;"):
        return escaped
    escaped = escaped.replace("\\", "\\\\").replace('"', '\\"')
    return '"' + "".join(map(_on_one_line, escaped)) + '"'


def literal(value: str) -> str:
    """The value of a setting that is no command line: only `%` means something in it."""
    return value.replace("%", "%%")


def _on_one_line(character: str) -> str:
    """A line break would end the setting, and begin another."""
    return character if character >= " " else f"\\x{ord(character):02x}"


def etcd_neighbours(config: Config) -> str:
    """A file beside the unit: who else is in the cluster, which only a first start reads.

    Apart, so that etcd is not restarted everywhere when a node is exchanged.
    """
    return f'[Service]\nEnvironment="ETCD_INITIAL_CLUSTER={initial_cluster(config)}"\n'


def fence_unit(config: Config, node: str) -> str:
    """The parent of Postgres.  Stopped, it stops Postgres first; systemd kills what is left."""
    watchdog = f" --watchdog {_WATCHDOG}" if config.provision.watchdog else ""
    return f"""[Unit]
Description=Flightmode: fence, the parent of PostgreSQL
After=local-fs.target network.target flightmode-firewall.service
{_ALWAYS}
[Service]
Type=simple
ExecStart={PROGRAM} fence --node {quoted(node)}{watchdog}
KillMode=mixed
TimeoutStopSec=90
Restart=always
RestartSec=0.5
OOMScoreAdjust=-1000
LimitNOFILE=65536
Delegate=yes
{_PARENT_OF_POSTGRES}
[Install]
WantedBy=multi-user.target
"""


def agent_unit(config: Config, node: str, user: str, *, fenced: bool) -> str:
    """It may stop and start at any time: Postgres goes on under its fence."""
    after = "flightmode-firewall.service flightmode-etcd.service"
    after += " flightmode-fence.service" if fenced else ""
    return f"""[Unit]
Description=Flightmode: agent
{_AFTER_NETWORK}After={after}
Wants={after}
{_ALWAYS}
[Service]
Type=simple
User={literal(user)}
{_BEHIND_FIREWALL}ExecStart={PROGRAM} agent --node {quoted(node)}
ExecStop=-+/bin/sh -c "{_STANDS_IN}"
Restart=always
RestartSec=0.5
{_agents_means(config, node)}
[Install]
WantedBy=multi-user.target
"""


STEWARD_WEIGHT = 10
"""A tenth of what PostgreSQL gets: clients come before backups."""


def steward_unit(config: Config, node: str, user: str) -> str:
    """All that no failover needs: so it gives way to everything else.  So does a copy for staging,
    which it runs, and ends itself (KillMode)."""
    return f"""[Unit]
Description=Flightmode: steward
{_AFTER_NETWORK}After=flightmode-agent.service
{_ALWAYS}
[Service]
Type=simple
User={user}
ExecStart={PROGRAM} steward --node {node}
KillMode=mixed
Restart=always
RestartSec=5
TimeoutStopSec=20
OOMScoreAdjust=500
Nice=10
CPUWeight={STEWARD_WEIGHT}
IOWeight={STEWARD_WEIGHT}
{of_node(config, node)}
[Install]
WantedBy=multi-user.target
"""


def stand_in_unit(config: Config, node: str, user: str) -> str:
    """Started before a restart of the agent, and ended by the new one (`daemon/agent_lock.py`).

    It may wait as long as the machine has no time for a change of agents, and says why.
    """
    return f"""[Unit]
Description=Flightmode: does the agent's work while that restarts

[Service]
Type=notify
User={literal(user)}
ExecStart={PROGRAM} agent --stand-in --node {quoted(node)}
TimeoutStartSec=infinity
{_agents_means(config, node)}"""


FIREWALL_OFF = "nft delete table inet flightmode_firewall"
"""What takes the rules away: nothing but this does, and a reboot without the unit."""


def firewall_unit() -> str:
    """Before anything of ours listens: etcd and the agent do not start without it, and without an
    agent no Postgres does.  New rules replace the old ones in one transaction, or do not.

    Debian's own service flushes all rules when it starts, stops, or reloads: this comes after it at
    boot, and again with its restart and its reload.  After a mere start of it the rules come with
    the next start of etcd or the agent, or the next run of `provision`.

    There is no `ExecStop=`: systemd runs it for a restart as well, and nothing tells it which of
    the two it is, so that the ports of what goes on running would be open in between.
    """
    return f"""# Stopping this leaves the rules in force: no restart opens a port.  They go by:
# {FIREWALL_OFF}
[Unit]
Description=Flightmode: firewall
DefaultDependencies=no
After=local-fs.target nftables.service
PartOf=nftables.service
ReloadPropagatedFrom=nftables.service
Before=network-pre.target flightmode-etcd.service flightmode-fence.service flightmode-agent.service
Wants=network-pre.target
{_ALWAYS}
[Service]
Type=oneshot
RemainAfterExit=yes
Restart=on-failure
RestartSec=2
ExecStart={_LOAD}
ExecReload={_LOAD}

[Install]
WantedBy=multi-user.target
"""


def proxy_socket(config: Config) -> str | None:
    """systemd listens for the proxy, so that its port is open also while it restarts or a machine
    boots; who comes in between waits.  None where it listens at a name: systemd knows addresses.

    No limit of starts in vain: systemd would close the port after it.  A Unix socket stays the
    proxy's own business.
    """
    try:
        address = ip_address(config.proxy.host)
    except ValueError:
        return None
    return f"""[Unit]
Description=Flightmode: the port of the proxy

[Socket]
ListenStream={literal(bracketed(str(address)))}:{config.proxy.port}
Backlog=4096
TriggerLimitIntervalSec=0

[Install]
WantedBy=sockets.target
"""


def proxy_unit(config: Config, user: str) -> str:
    """Beside the application.  systemd waits longer for its end than it waits for its clients.

    There are two processes while one follows the other, and each has clients: the service ends with
    the last of them (ExitType), whichever dies first, and either may say who is the main one.
    """
    sockets = "" if proxy_socket(config) is None else "Sockets=flightmode-proxy.socket\n"
    grace_s = ceil(config.proxy.stop_grace_s) + 20
    proxy = config.proxy
    files = (proxy.users_file, proxy.tls_cert, proxy.tls_key, proxy.tls_client_ca)
    return f"""[Unit]
Description=Flightmode: proxy
{_AFTER_NETWORK}{_ALWAYS}
[Service]
Type=simple
User={literal(user)}
RuntimeDirectory=flightmode
RuntimeDirectoryMode=0711
{sockets}ExecStart={PROGRAM} proxy --take-over
ExitType=cgroup
NotifyAccess=all
Restart=always
RestartSec=0.2
TimeoutStopSec={grace_s}
LimitNOFILE=65536
{_hardened(path for path in files if path is not None)}
[Install]
WantedBy=multi-user.target
"""
