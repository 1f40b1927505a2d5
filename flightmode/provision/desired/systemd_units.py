"""Renders the systemd units that run Flightmode on a host."""

import os.path
from collections.abc import Iterable
from ipaddress import ip_address
from math import ceil
from pathlib import Path

from flightmode.config import Config, locations_of
from flightmode.model.cluster.member import NodeKind
from flightmode.model.drills.drill_fault import NODE_RUNNER, SOCKET_VARIABLE, fault_runner_socket
from flightmode.model.hosts.api_and_ssh_address import bracket_ipv6
from flightmode.model.hosts.host_process_releases import release_python_argv
from flightmode.model.node_users import CLOSED, NODE_GROUP, PROXY_USER, SHIELD
from flightmode.provision.desired.kept_memory import AGENT_KEEPS_MB
from flightmode.witness_wal.commands import send_arguments, serve_arguments

PROXY_HOME = "/etc/flightmode/pooler"
PROXY_RUN_DIR = "/run/flightmode-pooler"
PROGRAM = "/opt/flightmode/current/bin/flightmode"
WAL_PROGRAM = f"{PROGRAM}-wal"

_WATCHDOG = "/dev/watchdog"
ETCD_TLS = Path("/etc/flightmode/etcd-tls")
RETIRED = ETCD_TLS / "retired.crl"

# PostgreSQL may have its data, its socket and COPY's files anywhere, so its parent keeps the whole
# file system.  It also keeps the cgroups, through which it kills PostgreSQL.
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


def render_sandbox_options(reads: Iterable[Path] = (), writes: Iterable[Path] = ()) -> str:
    """Render the sandbox options, with exceptions for the paths that flightmode.toml configures.

    Source: systemd.exec(5), ProtectHome, PrivateTmp, ProtectSystem.
    """
    reads, writes = list(reads), sorted(set(writes))

    def hides(*hidden: str) -> str:
        used = any(path.is_relative_to(each) for path in (*reads, *writes) for each in hidden)
        return "no" if used else "yes"

    closed = [path for path in writes if any(path.is_relative_to(each) for each in _SYSTEM)]
    opened = "".join(f"ReadWritePaths={quote_argument(f'-{path}')}\n" for path in closed)
    return f"""{_PARENT_OF_POSTGRES}PrivateTmp={hides(*_TMP)}
ProtectSystem=full
{opened}ProtectHome={hides(*_HOMES)}
ProtectControlGroups=yes
"""


NO_PRIVILEGES = """CapabilityBoundingSet=
PrivateDevices=yes
ProtectClock=yes
ProtectHostname=yes
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK
RestrictNamespaces=yes
RestrictRealtime=yes
SystemCallArchitectures=native
SystemCallFilter=@system-service landlock_create_ruleset landlock_add_rule landlock_restrict_self
SystemCallErrorNumber=EPERM
"""
"""What the long-running services have besides `render_sandbox_options`.  `ProtectProc=` and `RemoveIPC=` are not
among these, because the agent looks at other users' processes, and shares PostgreSQL's user."""

WATCHED = "NotifyAccess=main\nWatchdogSignal=SIGKILL\n"
"""Lets a service turn on its watchdog (`process/systemd_watchdog.py`).  The usual SIGABRT would dump
its secrets into a core file, and would not end a suspended process."""

OPENS_SECRETS = f"""SupplementaryGroups={NODE_GROUP}
CapabilityBoundingSet={SHIELD}
AmbientCapabilities={SHIELD}
Environment=HOME=/nonexistent
"""
"""PostgreSQL can write in its user's home.  A hook's `curl` would obey a `.curlrc` there."""


def render_writable_dir(path: Path) -> str:
    """Render the options that, after those of `render_sandbox_options`, let a unit write in this directory."""

    def is_in(places: Iterable[str]) -> bool:
        return any(path.is_relative_to(each) for each in places)

    if is_in(_TMP):
        return "PrivateTmp=no\n"
    if is_in(_HOMES):
        return "ProtectHome=no\n"
    return f"ReadWritePaths={quote_argument(f'-{path}')}\n" if is_in(_SYSTEM) else ""


# Starts the stand-in for a manual `systemctl restart` too.  It does not for a plain stop, as at
# shutdown, or after a crash (no main process is left then), which must cost no time.
_STANDS_IN = (
    "test $$MAINPID && systemctl list-jobs flightmode-agent.service | grep -q restart && "
    "systemctl start flightmode-agent-stand-in.service"
)


def _render_agent_options(config: Config, node: str) -> str:
    """Render the resource and sandbox options of the agent and its stand-in."""
    return f"""{WATCHED}TimeoutStopSec=20
OOMScoreAdjust=-900
LimitNOFILE=65536
Nice=-5
CPUWeight=1000
MemoryLow={AGENT_KEEPS_MB}M
{render_node_sandbox(config, node)}"""


def render_node_sandbox(config: Config, node: str) -> str:
    """Render the sandbox options of an agent or steward on that node."""
    places = locations_of(config, node)
    # Copies are made beside the data.
    writes = (places.data_dir.parent, places.socket_dir, places.state_dir, places.run_dir)
    group = OPENS_SECRETS if config.nodes[node].kind is NodeKind.DATABASE else ""
    return render_sandbox_options((places.tls_dir, places.secrets_dir), writes) + NO_PRIVILEGES + group


# Stops the unit before the network at shutdown, so that the last WAL reaches the standby.
AFTER_NETWORK = """After=network.target network-online.target
Wants=network-online.target
"""

# Restarts the unit however often it has failed.
ALWAYS = "StartLimitIntervalSec=0\n"

_LOAD = "/usr/sbin/nft -f /etc/flightmode/firewall.nft"

# Loads the firewall rules before a listening service starts, and fails its start without them.
# `Requires=` would instead stop the service at each restart of the firewall.  The rules are loaded
# again, because a flush of all rules (Debian's /etc/nftables.conf begins with one) removes ours
# while their unit stays active.  The file is one transaction that replaces its table, so it can be
# loaded at any time, even twice at once.  If that fails (an application's host name doesn't
# resolve), the loaded rules stay.
_THERE = "/usr/sbin/nft list table inet flightmode_firewall >/dev/null"
BEHIND_FIREWALL = f'ExecStartPre=+/bin/sh -c "{_LOAD} || {_THERE}"\n'


def render_python_command(*arguments: str) -> str:
    """Render a unit's command line that runs the current release's Python."""
    return " ".join(map(quote_argument, release_python_argv(*arguments)))


def quote_argument(word: str) -> str:
    """Quote one word for a systemd command line (systemd.service(5), QUOTING)."""
    escaped = escape_specifiers(word).replace("$", "$$")
    if escaped and escaped.isprintable() and not any(mark in escaped for mark in " '\"\\;"):
        return escaped
    escaped = escaped.replace("\\", "\\\\").replace('"', '\\"')
    return '"' + "".join(map(_escape_control_char, escaped)) + '"'


def escape_specifiers(value: str) -> str:
    """Escape the value of a setting that is not a command line.  Only `%` is special there."""
    return value.replace("%", "%%")


def _escape_control_char(character: str) -> str:
    """Escape a control character.  A line break would end the setting, and begin another."""
    return character if character >= " " else f"\\x{ord(character):02x}"


def fence_unit(config: Config, node: str) -> str:
    """Render the fence's unit.

    A stopping fence stops PostgreSQL first, and systemd kills the rest.
    """
    watchdog = f" --watchdog {_WATCHDOG}" if config.provision.watchdog else ""
    return f"""[Unit]
Description=Flightmode: fence, the parent of PostgreSQL
After=local-fs.target network.target flightmode-firewall.service
{ALWAYS}
[Service]
Type=simple
ExecStart={PROGRAM} fence --node {quote_argument(node)}{watchdog}
KillMode=mixed
{WATCHED}TimeoutStopSec=90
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
    """Render the agent's unit.

    It may restart at any time, while PostgreSQL runs under its fence.  After a crash, the pause
    before the restart comes out of the primary's permission, so it is short.

    No unit starts after etcd, which is not ready without a majority: a lone machine must raise the alarm.
    """
    after = "flightmode-firewall.service"
    after += " flightmode-fence.service" if fenced else ""
    return f"""[Unit]
Description=Flightmode: agent
{AFTER_NETWORK}After={after}
Wants={after} flightmode-etcd.service
{ALWAYS}
[Service]
Type=simple
User={escape_specifiers(user)}
{BEHIND_FIREWALL}ExecStart={PROGRAM} agent --node {quote_argument(node)}
ExecStop=-+/bin/sh -c "{_STANDS_IN}"
Restart=always
RestartSec=0.1
{_render_agent_options(config, node)}
[Install]
WantedBy=multi-user.target
"""


STEWARD_WEIGHT = 10
"""A tenth of what PostgreSQL gets: clients come before backups."""


def steward_unit(config: Config, node: str, user: str) -> str:
    """Render the steward's unit, with a low priority because no failover needs it.

    It gets SIGTERM before its children, so that it can stop them in order (KillMode).
    """
    return f"""[Unit]
Description=Flightmode: steward
{AFTER_NETWORK}After=flightmode-agent.service
{ALWAYS}
[Service]
Type=simple
User={user}
Environment={SOCKET_VARIABLE}={fault_runner_socket(NODE_RUNNER)}
ExecStart={PROGRAM} steward --node {node}
KillMode=mixed
Restart=always
RestartSec=5
{WATCHED}TimeoutStopSec=20
OOMScoreAdjust=500
Nice=10
CPUWeight={STEWARD_WEIGHT}
IOWeight={STEWARD_WEIGHT}
{render_node_sandbox(config, node)}
[Install]
WantedBy=multi-user.target
"""


def stand_in_unit(config: Config, node: str, user: str) -> str:
    """Render the stand-in's unit.  It starts before an agent's restart, and the new agent ends it.

    It may wait for as long as the machine is too slow for a change of agents, and says why.
    See `daemon/agent_process/agent_lock.py`.
    """
    return f"""[Unit]
Description=Flightmode: does the agent's work while that restarts

[Service]
Type=notify
User={escape_specifiers(user)}
ExecStart={PROGRAM} agent --stand-in --node {quote_argument(node)}
TimeoutStartSec=infinity
{_render_agent_options(config, node)}"""


def wal_sender_unit(config: Config, node: str) -> str:
    """Render the unit of a database node's sender.  Its user logs in to PostgreSQL, and reads the agent's order."""
    places = locations_of(config, node)
    sandbox = render_sandbox_options((places.tls_dir, places.secrets_dir, places.socket_dir), (places.run_dir,))
    options = sandbox + NO_PRIVILEGES + OPENS_SECRETS
    return _render_wal_unit("sends the WAL to the witness", config.postgres.user, send_arguments(config, node), options)


def wal_store_unit(config: Config, node: str, user: str, listen_host: str) -> str:
    """Render the unit of the witness's store."""
    places = locations_of(config, node)
    make = f"ExecStartPre=-/bin/mkdir -p -m 0700 {quote_argument(str(places.witness_wal_dir))}\n"
    options = BEHIND_FIREWALL + make + render_sandbox_options((places.tls_dir,), (places.state_dir,)) + NO_PRIVILEGES
    arguments = [*serve_arguments(config, node, listen_host), "--crl-file", str(RETIRED)]
    return _render_wal_unit("keeps a copy of the WAL", user, arguments, options)


def _render_wal_unit(what: str, user: str, arguments: Iterable[str], options: str) -> str:
    """Commits may wait for either.  After a return to a release without the program, neither starts."""
    return f"""[Unit]
Description=Flightmode: {what}
{AFTER_NETWORK}After=flightmode-firewall.service
Before=flightmode-fence.service
ConditionFileIsExecutable={WAL_PROGRAM}
{ALWAYS}
[Service]
Type=simple
User={escape_specifiers(user)}
ExecStart={WAL_PROGRAM} {" ".join(map(quote_argument, arguments))}
Restart=always
RestartSec=1
{WATCHED}TimeoutStopSec=5
OOMScoreAdjust=-500
Nice=-5
CPUWeight=1000
{options}ProtectProc=invisible

[Install]
WantedBy=multi-user.target
"""


FIREWALL_OFF = "nft delete table inet flightmode_firewall"
"""The command that removes the rules.  Otherwise only a reboot without the unit does."""


def firewall_unit() -> str:
    """Render the firewall's unit, which runs before any of our services listens.

    etcd and the agent don't start without the rules, and PostgreSQL doesn't start without an agent.
    New rules replace the old ones in one transaction.

    Debian's own service flushes all rules when it starts, stops or reloads.  So this unit runs
    after it at boot, and again at its restart and reload.  After a plain start of it, the rules
    return with the next start of etcd or the agent, or the next `provision`.

    There is no `ExecStop=`: systemd also runs that for a restart, so the ports of running services
    would be open in between.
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
{ALWAYS}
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


def proxy_socket_unit(config: Config) -> str | None:
    """Render the proxy's socket unit, or return None for a host name,
    which systemd can't listen on.

    The port stays open while the proxy restarts or the machine boots, and clients wait.  There is
    no trigger limit, after which systemd would close the port.
    `proxy_socket_dir.py` adds the Unix socket.
    """
    try:
        address = ip_address(config.proxy.host)
    except ValueError:
        return None
    return f"""[Unit]
Description=Flightmode: the port of the proxy

[Socket]
ListenStream={escape_specifiers(bracket_ipv6(str(address)))}:{config.proxy.port}
Backlog=4096
TriggerLimitIntervalSec=0

[Install]
WantedBy=sockets.target
"""


def proxy_unit(config: Config, user: str) -> str:
    """Render the proxy's unit for an application's machine.

    This proxy runs apt, which the OOM killer takes first.  By default, systemd would then stop the proxy too.
    """
    run_dir = "RuntimeDirectory=flightmode\nRuntimeDirectoryMode=0711\n"
    return _render_proxy_unit(config, user, "", run_dir, more="OOMPolicy=continue\n")


def node_proxy_unit(config: Config, node: str) -> str:
    """Render the proxy's unit for a database node.  It runs as the agent's user, with its files.

    That is only for a socket in a directory of PostgreSQL.  It shares its run directory with the
    fence.  So that must not be a `RuntimeDirectory=`, which systemd removes at a stop.
    """
    user, places = config.postgres.user, locations_of(config, node)
    make = " ".join(map(quote_argument, ("-d", "-m", "0700", "-o", user, str(places.run_dir))))
    console = quote_argument(str(places.run_dir / "console"))
    return _render_proxy_unit(
        config,
        user,
        "After=flightmode-fence.service flightmode-agent.service\n",
        f"ExecStartPre=+/usr/bin/install {make}\nExecStartPre=-+/usr/bin/find {console} -maxdepth 0 -type l -delete\n",
        (places.tls_dir, places.secrets_dir, places.run_dir),
        OPENS_SECRETS if config.nodes[node].kind is NodeKind.DATABASE else "",
    )


def render_pooler_unit(config: Config, node: str) -> str:
    """Render the unit of a node's proxy with a user of its own.

    It sees its own directories in the place of the node's, so all settings keep their meaning.  A
    link shows its console where the node has it.  PostgreSQL's group opens flightmode.toml.
    """
    user, places = config.postgres.user, locations_of(config, node)
    link = f'install -d -m 0700 -o "$1" "$0" && rm -rf "$0/console" && ln -sT {PROXY_RUN_DIR}/console "$0/console"'
    outside = f"/proc/1/root{places.run_dir}"
    views = " ".join(f"{PROXY_HOME}/{os.path.basename(each)}:{each}" for each in CLOSED)
    start = f"""SupplementaryGroups={escape_specifiers(user)}
RuntimeDirectory={os.path.basename(PROXY_RUN_DIR)}
RuntimeDirectoryMode=0711
BindPaths={PROXY_RUN_DIR}:{quote_argument(str(places.run_dir))}
BindReadOnlyPaths={views}
ExecStartPre=-+/bin/sh -c {" ".join(map(quote_argument, (link, outside, user)))}
"""
    after = "After=flightmode-fence.service flightmode-agent.service\n"
    return _render_proxy_unit(config, PROXY_USER, after, start, (places.run_dir,))


def _render_proxy_unit(
    config: Config, user: str, after: str, run_dir: str, reads: Iterable[Path] = (), more: str = ""
) -> str:
    """Render the proxy's unit.

    systemd's stop timeout is longer than the proxy's grace for clients.

    During a takeover there are two processes, each with clients.  The service ends with the last of
    them (ExitType), and either may name the main one.  A reload starts the successor with the
    user and the sandbox of this text.  One that the proxy starts itself inherits the old ones.
    """
    sockets = "" if proxy_socket_unit(config) is None else "Sockets=flightmode-proxy.socket\n"
    grace_s = ceil(config.proxy.stop_grace_s) + 20
    proxy = config.proxy
    files = (proxy.users_file, proxy.tls_cert, proxy.tls_key, proxy.tls_client_ca, *reads)
    return f"""[Unit]
Description=Flightmode: proxy
{AFTER_NETWORK}{after}{ALWAYS}
[Service]
Type=simple
User={escape_specifiers(user)}
{run_dir}{sockets}ExecStart={PROGRAM} proxy --take-over
ExecReload=/bin/sh -c "{PROGRAM} proxy --take-over &"
SyslogIdentifier=flightmode
ExitType=cgroup
NotifyAccess=all
WatchdogSignal=SIGKILL
Restart=always
RestartSec=0.2
TimeoutStopSec={grace_s}
OOMScoreAdjust=-500
LimitNOFILE=65536
{render_sandbox_options(path for path in files if path is not None)}{NO_PRIVILEGES}{more}
[Install]
WantedBy=multi-user.target
"""
