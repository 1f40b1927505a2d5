"""Adds the runners of drills' faults to a host, and removes them again.  Pure.

A node has one for its steward, and a web entry has one for its controller.  Each unit names all
that its runner may touch.  See `daemon/fault_runner.py`.
"""

from dataclasses import dataclass, replace
from shlex import join
from typing import Final

from flightmode.config import Config
from flightmode.model.drills.drill_fault import (
    ENTRY_RUNNER,
    LONGEST_S,
    NODE_RUNNER,
    DrillFaultKind,
    fault_runner_socket,
)
from flightmode.model.node_users import NODE_GROUP
from flightmode.model.web import entry_controller_settings, scheduler
from flightmode.model.web.entry_controller_settings import CONTROLLER, HAPROXY
from flightmode.parts.drills.fault.nftables_rules import REMOVE, render_isolation_rules
from flightmode.provision.desired.desired_state import (
    AGENT,
    ETC,
    ETCD,
    FENCE,
    OWN_USER,
    PUBLIC,
    STAND_IN,
    STEWARD,
    UNITS,
    WAL_UNITS,
    DesiredFile,
    DesiredHost,
    HostBundle,
    HostRole,
    unit_files,
)
from flightmode.provision.desired.systemd_units import (
    escape_specifiers,
    quote_argument,
    render_python_command,
    render_sandbox_options,
)

RULES: Final = f"{ETC}/fault.nft"

_ANY_WAL_UNIT: Final = "flightmode-wal-*.service"
"""A node may have none.  systemctl fails for a missing unit, but not for a pattern without a match."""
_MARKER: Final = "/run/%n.on"
"""Each connection has a unit of its own name, so one that only looks undoes nothing."""
_HUNG_AFTER_S: Final = LONGEST_S + 30


@dataclass(frozen=True, slots=True)
class _Runner:
    name: str
    caller: str
    """The unit that gives the orders."""
    group: str
    """The group that only the caller has."""
    faults: tuple[DrillFaultKind, ...]
    units: tuple[str, ...]
    """The units that die, in this order.  The agent must not see the fence die."""
    cuts: bool = True


def add_fault_runners(config: Config, host: DesiredHost, _: HostBundle) -> DesiredHost:
    """Add the runners.  Each socket starts before its caller."""
    for runner in _runners_for_host(host):
        socket, at = f"{runner.name}.socket", host.units.index(runner.caller)
        files = [
            *unit_files({socket: _render_socket_unit(runner)}),
            DesiredFile(f"{UNITS}/{runner.name}@.service", _render_service_unit(runner).encode(), PUBLIC),
            *([DesiredFile(RULES, render_isolation_rules(config, host.name).encode(), PUBLIC)] if runner.cuts else []),
        ]
        units = (*host.units[:at], socket, *host.units[at:])
        host = replace(host, files=(*host.files, *files), units=units)
    return host


def _runners_for_host(host: DesiredHost) -> list[_Runner]:
    found = []
    if host.role is HostRole.DATABASE:
        faults = (DrillFaultKind.PRIMARY, DrillFaultKind.HOST, DrillFaultKind.LINK, DrillFaultKind.STANDBY)
        units = (STEWARD, STAND_IN, AGENT, FENCE, ETCD, _ANY_WAL_UNIT)
        found.append(_Runner(NODE_RUNNER, STEWARD, NODE_GROUP, faults, units))
    elif host.role is HostRole.WITNESS:
        dying = (STEWARD, STAND_IN, AGENT, ETCD, _ANY_WAL_UNIT)
        found.append(_Runner(NODE_RUNNER, STEWARD, OWN_USER, (DrillFaultKind.WITNESS,), dying))
    if host.has_entry:
        user = entry_controller_settings.USER
        found.append(_Runner(ENTRY_RUNNER, CONTROLLER, user, (DrillFaultKind.ENTRY,), (HAPROXY, scheduler.UNIT), False))
    return found


def _render_socket_unit(runner: _Runner) -> str:
    return f"""[Unit]
Description=Flightmode: takes the orders for a drill's fault

[Socket]
ListenStream={fault_runner_socket(runner.name)}
SocketGroup={escape_specifiers(runner.group)}
SocketMode=0660
Accept=yes
MaxConnections=8
RemoveOnStop=yes

[Install]
WantedBy=sockets.target
"""


def _render_service_unit(runner: _Runner) -> str:
    """Render the runner's unit.  The way back is a shell command, and needs nothing of ours.

    systemd runs it however the runner ends, and ends a runner that hangs.  After a reboot the rules
    are gone, and the units start as always.
    """
    words = ["--faults", *runner.faults, "--units", *runner.units, "--marker", _MARKER]
    words += ["--rules", RULES] if runner.cuts else []
    starts = [each for each in reversed(runner.units) if each not in (STAND_IN, _ANY_WAL_UNIT)]
    back = [join(("/usr/sbin/nft", REMOVE))] if runner.cuts else []
    if _ANY_WAL_UNIT in runner.units:
        back += [f"systemctl start --no-block {unit} 2>/dev/null" for unit in WAL_UNITS]
    back += [join(("systemctl", "start", "--no-block", *starts)), 'rm "$0"']
    undo = f"""[ ! -e "$0" ] || {{ {"; ".join(back)}; }}"""
    return f"""[Unit]
Description=Flightmode: a drill's fault
BindsTo={runner.name}.socket
After={runner.name}.socket
CollectMode=inactive-or-failed

[Service]
ExecStart={render_python_command("-I", "-m", "flightmode.daemon.fault_runner")} {" ".join(words)}
ExecStopPost=/bin/sh -c {quote_argument(undo)} {_MARKER}
RuntimeMaxSec={_HUNG_AFTER_S}
TimeoutStopSec=20
StandardInput=socket
StandardOutput=journal
StandardError=journal
SyslogIdentifier={runner.name}
StateDirectory={runner.name}
StateDirectoryMode=0700
Slice=system.slice
CapabilityBoundingSet={"CAP_KILL CAP_NET_ADMIN" if runner.cuts else ""}
PrivateDevices=yes
RestrictNamespaces=yes
{render_sandbox_options()}"""
