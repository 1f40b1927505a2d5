"""Reads one machine's logs and secrets, over SSH or on this machine."""

import os
import shlex
from base64 import b64decode
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from flightmode import process
from flightmode.errors import FlightmodeError
from flightmode.model import app
from flightmode.model.member import NodeKind
from flightmode.operations.clients.ssh import login_of
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.parts.history.bundle.known_secrets import values_in
from flightmode.remote.port import Ran
from flightmode.remote.ssh import SshHost

POSTGRES_LOG: Final = "postgres.log"
MOST_BYTES: Final = 40_000_000
_WITHIN_S: Final = 120.0
_SERVICES: Final = (
    *("agent", "agent-stand-in", "fence", "steward", "etcd", "firewall", "proxy", "entry"),
    *("haproxy", "cache", "cache-sentinel", "cache-proxy", "fault*"),
)
"""Not the application, its jobs, or copies of the database: they may log customers' data."""
_VERSIONS: Final = (
    "uname -srm; grep PRETTY_NAME /etc/os-release; date -u +%FT%TZ; cat /proc/uptime; "
    "dpkg-query -W 'postgresql-[0-9]*' etcd-server pgbackrest haproxy systemd 2>/dev/null; true"
)
_ZONES_S: Final = 14 * 3600

Shell = Callable[[str], Awaitable[Ran]]


@dataclass(slots=True)
class Found:
    """What one machine has given.  Nothing is removed yet."""

    files: dict[str, str] = field(default_factory=dict)
    missing: dict[str, str] = field(default_factory=dict)
    """Why a file, or a part of it, is not there."""
    secrets: set[str] = field(default_factory=set)


async def collect(here: ClusterDir, name: str, from_s: float, to_s: float) -> Found:
    """Return what the machine has about the period.  A failure is an entry in `missing`."""
    found = Found()
    try:
        if _shares_this_machine(here, name) or here.here() == name:
            await read(_locally, here, name, (from_s, to_s), found)
        else:
            host = await SshHost.connect(name, here.host_of(name), login_of(here))
            try:
                shell = partial(host.run, within_s=_WITHIN_S)
                await read(shell, here, name, (from_s, to_s), found)
            finally:
                await host.close()
    except FlightmodeError as failure:
        found.missing[name] = failure.message
    return found


def _shares_this_machine(here: ClusterDir, name: str) -> bool:
    """Whether it is a host of a demo, which has a directory of its own beside the toml."""
    home = here.path.absolute().parent / name
    return here.locations(name).state_dir.parent.resolve() == home.resolve() and home.is_dir()


async def _locally(script: str) -> Ran:
    try:
        ended = await process.run(("sh", "-c", script), os.environ, within_s=_WITHIN_S)
    except OSError as wrong:
        return Ran(1, "", str(wrong) or "it took too long")
    return Ran(ended.status, ended.output, ended.complaint)


async def read(
    shell: Shell, here: ClusterDir, name: str, period: tuple[float, float], found: Found
) -> None:
    """Add the machine's secrets to `found`, and only then its logs.  Raises what `shell` raises.

    The machine may have secrets that the operator's directory has lost, or never had.
    """
    listed = await shell(_secrets(here, name))
    if listed.status != 0:
        found.missing[name] = f"its secrets can't be read, so its logs are left out: {listed.err}"
        return
    for line in listed.out.splitlines():
        file, _, content = line.rpartition(" ")
        found.secrets |= values_in(file, b64decode(content))
    for file, script in _scripts(here, name, *period):
        # Only the end is sent.  The status of a pipe is that of its last program.
        ran = await shell(f"{{ {script} || echo failed >&2; }} | tail -c {MOST_BYTES}")
        text, path = ran.out, f"{name}/{file}"
        if len(text.encode()) >= MOST_BYTES:
            # The cut may have split a secret, whose rest nothing would recognize.
            text = text.partition("\n")[2]
            found.missing[path] = f"only the last {MOST_BYTES // 1_000_000} MB are here"
        elif ran.status != 0 or ran.err.strip():
            found.missing[path] = f"not read, or only in part: {ran.err.strip()}"
        if text.strip():
            found.files[path] = text
        elif file in (POSTGRES_LOG, "journal.jsonl", "services.log"):
            found.missing.setdefault(path, "it has nothing of this period")


def _secrets(here: ClusterDir, name: str) -> str:
    """The script that prints the name and the content of each file of secrets."""
    room = shlex.quote(str(here.locations(name).secrets_dir))
    others = [] if _shares_this_machine(here, name) else [app.ENVIRONMENT, app.STAGING.environment]
    return (
        f"set -e; ls {room} >/dev/null; for f in {room}/* {shlex.join(others)}; do "
        'if [ -f "$f" ]; then printf "%s " "${f##*/}"; base64 -w0 <"$f"; echo; fi; done'
    )


def _scripts(here: ClusterDir, name: str, from_s: float, to_s: float) -> Iterator[tuple[str, str]]:
    """Yield the name of each file, and the script that prints it."""
    state_dir, node = here.locations(name).state_dir, here.config.nodes.get(name)
    state, first, last = shlex.quote(str(state_dir)), int(from_s), int(to_s) + 1
    yield "versions.txt", _VERSIONS
    if node is not None:
        # Whole files, because a line may refer to an earlier one.
        yield "journal.jsonl", _as_owner(state, _rotated(f"{state}/journal.jsonl", first, last))
    if node is not None and node.kind is NodeKind.DATABASE:
        rotated = _as_owner(state, _rotated(f"{state}/{POSTGRES_LOG}", first, last))
        yield POSTGRES_LOG, f"{rotated} | {_between(first, last)}"
    if _shares_this_machine(here, name):
        for path in sorted(state_dir.parent.glob("*.log")):
            yield path.name, f"cat {shlex.quote(str(path))}"
        return
    journalctl = f"journalctl -q --no-pager --utc -o short-iso-precise -S @{first} -U @{last}"
    units = " ".join(f"-u 'flightmode-{each}.service'" for each in _SERVICES)
    yield "services.log", f"{journalctl} {units}"
    yield "kernel.log", f"{journalctl} -p warning _TRANSPORT=kernel"


def _as_owner(directory: str, script: str) -> str:
    """Make root run the script as the directory's owner, who may have put links there."""
    owner = f"$(stat -Lc '--reuid=%u --regid=%g' {directory})"
    drop = f'[ "$(id -u)" != 0 ] || set -- setpriv {owner} --clear-groups --'
    return f'(set --; {drop}; cd / && "$@" sh -c {shlex.quote(script)})'


def _rotated(path: str, first: int, last: int) -> str:
    """The script that prints those of a log's files that overlap the period, oldest first."""
    return (
        f'ls -tr {path}* | while read -r f; do t=$(stat -c %Y "$f"); '
        f'if [ "$t" -ge {first} ]; then gzip -dcf "$f"; echo; fi; '
        f'if [ "$t" -gt {last} ]; then break; fi; done'
    )


def _between(first: int, last: int) -> str:
    """The filter for the entries of the period.  Times that are not UTC get a margin."""
    limits = {"a": first, "b": last, "c": first - _ZONES_S, "d": last + _ZONES_S}
    values = " ".join(f"-v {key}=\"$(date -ud @{each} '+%F %T')\"" for key, each in limits.items())
    return (
        f"awk {values} '/^[0-9]+-[0-9]+-[0-9]+ /{{t=substr($0,1,19); "
        "skip=($3~/^(UTC|GMT)$/)?(t<a||t>b):(t<c||t>d)} !skip'"
    )
