"""The commands with which hosts try each other's ports, and the parser of their output.  They write no file."""

import shlex
from collections.abc import Iterable
from dataclasses import dataclass, field
from types import ModuleType
from typing import Final

from flightmode.model.hosts.api_and_ssh_address import canonical_host
from flightmode.provision.desired.desired_state import TOML
from flightmode.provision.network import port_sender, port_watcher
from flightmode.remote.system_python import SYSTEM_PYTHON, module_source_argv

BLOCK: Final = 64
"""Each machine sends from a port of its own, in a block of this size.  That port identifies it."""
FIRST_PORTS: Final = range(61056, 65536, BLOCK)
"""Where a block may begin: above the ports that Linux gives to outgoing connections."""
WAIT_S: Final = 4
"""Linux has sent at least three SYNs by then."""
SAMPLES: Final = 10


@dataclass(frozen=True, slots=True)
class ProbedPort:
    """A port with its protocol."""

    number: int
    over: str = "tcp"

    def __str__(self) -> str:
        return f"{self.number}/{self.over}"


@dataclass(slots=True)
class PortProbeReport:
    """What one machine has reported.  Other machines appear as their numbers in the block."""

    is_new: bool = False
    """Whether it is known that `provision` has not set it up yet."""
    lacks_python: bool = False
    """Then it neither sends nor watches.  `python3-minimal`, which a cut installation leaves, is not enough."""
    has_ufw: bool = False
    has_firewalld: bool = False
    sees: bool = False
    """Whether `arrived` is complete."""
    listens: set[ProbedPort] = field(default_factory=set)
    """The ports on which the check itself listened."""
    is_collected: bool = False
    arrived: dict[tuple[ProbedPort, int], str] = field(default_factory=dict)
    """The probes that reached the machine, each with the address that it came from."""
    received: set[tuple[ProbedPort, int]] = field(default_factory=set)
    """The datagrams that also passed its firewall."""
    received_from: dict[int, str] = field(default_factory=dict)
    """Where they came from.  Unlike `arrived`, it has senders whose port a gateway has changed."""
    tried: dict[tuple[str, ProbedPort], str] = field(default_factory=dict)
    """Each of its own probes: `connected`, `sent`, `silent`, `unsent`, or the name of an errno."""
    trips_ms: dict[str, list[float]] = field(default_factory=dict)


def _python_command(program: ModuleType, *words: object) -> str:
    return shlex.join([*module_source_argv(program), *map(str, words)])


def start_watcher_command(name: str, first: int, ports: Iterable[ProbedPort]) -> str:
    """Return a shell command that leaves a watcher behind, for a minute at most.

    It listens only on a new machine.  On another, it could take the port of a restarting service.
    """
    listed = " ".join(f"{each.over}/{each.number}" for each in ports)
    return f"""[ -e {TOML} ] || {{ echo new; set -- {listed}; }}
! LC_ALL=C ufw status 2>/dev/null | grep -qx 'Status: active' || echo ufw
! systemctl is-active --quiet firewalld.service 2>/dev/null || echo firewalld
{SYSTEM_PYTHON} -I -c 'import ctypes' 2>/dev/null || echo nopython
{_python_command(port_watcher, "start", name, first, BLOCK)} "$@"
"""


def send_probes_command(name: str, first: int, me: int, targets: Iterable[tuple[str, ProbedPort]]) -> str:
    """Return a shell command that tries these ports.  It times each host's first open one."""
    listed = (f"{host}/{port.over}/{port.number}" for host, port in targets)
    return _python_command(port_sender, name, first, me, WAIT_S, SAMPLES, *listed)


def collect_results_command(name: str) -> str:
    """Return a shell command that prints what the watcher saw, and ends it."""
    return _python_command(port_watcher, "collect", name)


def parse_probe_output(output: str) -> PortProbeReport:
    """Parse the output of the three commands on one machine.  Other lines are ignored."""
    seen, words = PortProbeReport(), set[str]()
    for line in output.splitlines():
        match line.replace("/", " ").split():
            case [word]:
                words.add(word)
            case ["listens", over, port]:
                seen.listens.add(ProbedPort(int(port), over))
            case ["arrived", over, port, sender, address]:
                seen.arrived[ProbedPort(int(port), over), int(sender)] = address
            case ["received", over, port, sender]:
                seen.received.add((ProbedPort(int(port), over), int(sender)))
            case ["from", sender, address]:
                seen.received_from[int(sender)] = canonical_host(address)
            case ["tried", host, over, port, outcome]:
                seen.tried[host, ProbedPort(int(port), over)] = outcome
            case ["trip", host, microseconds]:
                seen.trips_ms.setdefault(host, []).append(int(microseconds) / 1000)
    seen.is_new, seen.has_ufw = "new" in words, "ufw" in words
    seen.has_firewalld, seen.lacks_python = "firewalld" in words, "nopython" in words
    # A watcher that ended early may have missed probes, and has closed its ports.
    seen.is_collected = {"ready", "end"} <= words
    seen.sees = seen.is_collected and "sees" in words
    seen.listens = seen.listens if seen.is_collected else set()
    return seen
