"""Flightmode's processes on a provisioned host, and the release that each of them runs."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

RELEASES: Final = "/opt/flightmode"
"""Holds one virtual environment for each release, with that release's own Python in `python/`."""
CURRENT: Final = f"{RELEASES}/current"
"""A link to the release that is started next."""
RELEASE_PYTHON: Final = f'"$(readlink {CURRENT})/bin/python3"'
"""A shell word for the current release's Python.  One that starts through the link keeps the link in `sys.path`,
so after an upgrade its late imports would come from another release."""
AGAIN: Final = ".again"
"""The suffix of a release that was installed again, beside its damaged copy."""

AGENT, API, STEWARD, FENCE, PROXY = "agent", "API", "steward", "fence", "proxy"
ENTRY = "entry"
"""The controller of a web entry."""

UNIT: Final = re.compile(r"/(flightmode-(?:agent|steward|fence|proxy|entry)\.service)(?:/|$)", re.M)
"""Finds the unit in /proc/PID/cgroup, with cgroups of version 1, version 2, or both."""
USER_AGENT: Final = "flightmode/"
"""A proxy's requests to the nodes carry this header, followed by the proxy's release."""


@dataclass(frozen=True, slots=True)
class HostProcess:
    """One running process."""

    unit: str
    name: str
    release: str
    replaced: bool = False
    """Whether this is an old proxy that a new one has replaced. It exits after its last client."""


def release_python_argv(*arguments: str) -> tuple[str, ...]:
    """Return a command that runs `RELEASE_PYTHON`, for a caller that is no shell."""
    return ("/bin/sh", "-c", f'exec {RELEASE_PYTHON} "$@"', "sh", *arguments)


def release_from_path(path: str) -> str:
    """The release that a path belongs to; empty if it is outside of all releases."""
    if not path.startswith(f"{RELEASES}/"):
        return ""
    return path.removeprefix(f"{RELEASES}/").partition("/")[0].removesuffix(AGAIN)


def identify_process(unit: str, argv: Sequence[str], *, is_main: bool = True) -> HostProcess | None:
    """Identify a process of a unit.  None: it is another program, such as PostgreSQL.

    The first argument decides the release, because it selects Python's virtual environment.  The
    script does not: an old interpreter that runs the current script imports the old release.
    """
    release = release_from_path(argv[0]) if argv else ""
    if not release:
        return None
    name = unit.removeprefix("flightmode-").removesuffix(".service")
    if name == AGENT and "flightmode.daemon.api" in argv:
        name = API
    return HostProcess(unit, name, release, replaced=name == PROXY and not is_main)


def node_process_names(*, database: bool) -> tuple[str, ...]:
    """The names of the processes that a node runs."""
    return (AGENT, API, STEWARD, *((FENCE,) if database else ()))
