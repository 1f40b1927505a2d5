"""Asks a host which release each process runs: a read-only script, and its parser.  Pure."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass

from flightmode.model.hosts import host_process_releases as names
from flightmode.model.hosts.host_process_releases import (
    CURRENT,
    RELEASES,
    UNIT,
    HostProcess,
    identify_process,
    release_from_path,
)
from flightmode.program_files import render_program
from flightmode.provision.desired.desired_state import DesiredHost, HostRole

PIDS_OF = """pids_of() {
    main=$(systemctl show --property=MainPID --value "$1" 2>/dev/null) || return 1
    pids=$(grep -lE "/$1(/|\\$)" /proc/[0-9]*/cgroup 2>/dev/null | cut -d/ -f3)
    [ "${main:-0}" = 0 ] || echo "$pids" | grep -qx "$main"
}"""
"""A shell function that sets `$pids` and `$main` to a unit's processes.  It fails if it can't tell.

It asks each process for its cgroup, because the layout of /sys/fs/cgroup differs between hosts.
"""


@dataclass(frozen=True, slots=True)
class HostProcesses:
    """The processes of one host."""

    installed: str = ""
    """The release that is started next."""
    processes: tuple[HostProcess, ...] = ()
    unknown: frozenset[str] = frozenset()
    """The units whose processes could not be listed."""

    def list_outdated(self, release: str) -> list[HostProcess]:
        """The processes that run another release, and go on doing so until they are restarted."""
        return [each for each in self.processes if each.release != release and not each.replaced]

    @property
    def releases(self) -> set[str]:
        """The releases that are installed or running.  An empty name stands for one that is unknown."""
        return {self.installed, *(each.release for each in self.processes), *("" for _ in self.unknown)}

    @property
    def draining_proxies(self) -> list[HostProcess]:
        """The proxies that still serve clients which could not move to the new process."""
        return [each for each in self.processes if each.replaced]


def render_process_probe(wanted: DesiredHost) -> str:
    """A shell script that prints a line for each process of Flightmode."""
    return render_units_probe(name for name in wanted.units if UNIT.match(f"/{name}"))


def render_units_probe(names: Iterable[str]) -> str:
    """The same for these units."""
    return render_program(
        __file__,
        "probe_process_releases.sh",
        define_pids_of=PIDS_OF,
        current=CURRENT,
        units=list(names),
        releases=RELEASES,
    )


def parse_process_probe(answer: str) -> HostProcesses:
    """Parse the output of `render_process_probe`.  Other lines are ignored."""
    installed, found, unknown = "", list[HostProcess | None](), set[str]()
    for line in answer.splitlines():
        match line.split():
            case ["installed", path]:
                installed = release_from_path(path)
            case ["unknown", unit]:
                unknown.add(unit)
            case ["process", unit, is_main, *argv]:
                found.append(identify_process(unit, argv, is_main=is_main == "1"))
    return HostProcesses(installed, tuple(filter(None, found)), frozenset(unknown))


def describe_outdated(
    wanted: DesiredHost, running: HostProcesses, release: str, *, spared: Collection[str] = ()
) -> list[str]:
    """A sentence for each process that was not seen to run the release.

    `spared`: names of processes that may run any release.
    """
    database = wanted.role is HostRole.DATABASE
    expected = [] if wanted.role is HostRole.APP else [*names.node_process_names(database=database)]
    expected += [names.PROXY] if wanted.has_proxy else []
    expected += [names.ENTRY] if wanted.has_entry else []
    seen = {each.name for each in running.processes if not each.replaced}
    why = "no such process was found"
    if running.unknown:
        why = f"the processes of {', '.join(sorted(running.unknown))} could not be listed"
    unseen = [name for name in expected if name not in seen and name not in spared]
    behind = [each for each in running.list_outdated(release) if each.name not in spared]
    return [
        *dict.fromkeys(f"its {each.name} runs {each.release}, not {release}" for each in behind),
        *(f"the release of its {name} is unknown: {why}" for name in unseen),
    ]
