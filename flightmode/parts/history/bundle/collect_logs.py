"""Reads one machine's logs and secrets, over SSH or on this machine."""

import os
from base64 import b64decode
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from flightmode import process
from flightmode.agent.decision_archive import ARCHIVE
from flightmode.errors import FlightmodeError
from flightmode.model.app import app_paths
from flightmode.model.cluster.member import NodeKind
from flightmode.operations.clients.machine_login import ssh_login_of
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.parts.history.bundle.known_secrets import extract_secrets
from flightmode.remote.port import RemoteCommandResult
from flightmode.remote.ssh import SshHost
from flightmode.shell_template import sh

POSTGRES_LOG: Final = "postgres.log"
MOST_BYTES: Final = 40_000_000
_WITHIN_S: Final = 120.0
_SERVICES: Final = (
    *("agent", "agent-stand-in", "fence", "steward", "etcd", "firewall", "proxy", "entry"),
    *("haproxy", "scheduler", "cache", "cache-sentinel", "cache-proxy", "fault*", "wal-sender", "wal-store"),
)
"""Not the application, its jobs, or copies of the database: they may log customers' data."""
_VERSIONS: Final = (
    "uname -srm; grep PRETTY_NAME /etc/os-release; date -u +%FT%TZ; cat /proc/uptime; "
    "dpkg-query -W 'postgresql-[0-9]*' etcd-server pgbackrest haproxy systemd 2>/dev/null; true"
)
_ZONES_S: Final = 14 * 3600

Shell = Callable[[str], Awaitable[RemoteCommandResult]]


@dataclass(slots=True)
class CollectedLogs:
    """What one machine has given.  Nothing is removed yet."""

    files: dict[str, str] = field(default_factory=dict)
    missing: dict[str, str] = field(default_factory=dict)
    """Why a file, or a part of it, is not there."""
    secrets: set[str] = field(default_factory=set)


async def collect_from_machine(cluster_dir: ClusterDir, name: str, from_s: float, to_s: float) -> CollectedLogs:
    """Return what the machine has about the period.  A failure is an entry in `missing`."""
    found = CollectedLogs()
    try:
        if _is_local_demo_host(cluster_dir, name) or cluster_dir.find_own_node() == name:
            await read_secrets_and_logs(_run_script_locally, cluster_dir, name, (from_s, to_s), found)
        else:
            host = await SshHost.connect(name, cluster_dir.host_of(name), ssh_login_of(cluster_dir, name))
            try:
                shell = partial(host.run, within_s=_WITHIN_S)
                await read_secrets_and_logs(shell, cluster_dir, name, (from_s, to_s), found)
            finally:
                await host.close()
    except FlightmodeError as failure:
        found.missing[name] = failure.message
    return found


def _is_local_demo_host(cluster_dir: ClusterDir, name: str) -> bool:
    """Whether it is a host of a demo, which has a directory of its own beside the toml."""
    home = cluster_dir.home / name
    return cluster_dir.node_locations(name).state_dir.parent.resolve() == home.resolve() and home.is_dir()


async def _run_script_locally(script: str) -> RemoteCommandResult:
    try:
        ended = await process.run_program(("sh", "-c", script), os.environ, within_s=_WITHIN_S)
    except OSError as wrong:
        return RemoteCommandResult(1, "", str(wrong) or "it took too long")
    return RemoteCommandResult(ended.status, ended.output, ended.complaint)


async def read_secrets_and_logs(
    shell: Shell, cluster_dir: ClusterDir, name: str, period: tuple[float, float], found: CollectedLogs
) -> None:
    """Add the machine's secrets to `found`, and only then its logs.  Raises what `shell` raises.

    The machine may have secrets that the operator's directory has lost, or never had.
    """
    listed = await shell(_print_secrets_script(cluster_dir, name))
    if listed.status != 0:
        found.missing[name] = f"its secrets can't be read, so its logs are left out: {listed.err}"
        return
    for line in listed.out.splitlines():
        file, _, content = line.rpartition(" ")
        found.secrets |= extract_secrets(file, b64decode(content))
    for file, script in _list_log_scripts(cluster_dir, name, *period):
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


def _print_secrets_script(cluster_dir: ClusterDir, name: str) -> str:
    """The script that prints the name and the content of each file of secrets."""
    room = cluster_dir.node_locations(name).secrets_dir
    others = (
        [] if _is_local_demo_host(cluster_dir, name) else [app_paths.ENVIRONMENT, app_paths.STAGING.environment_file]
    )
    return sh(
        t"set -e; ls {room} >/dev/null; for f in {room}/* {others}; do "
        t'if [ -f "$f" ]; then printf "%s " "${{f##*/}}"; base64 -w0 <"$f"; echo; fi; done'
    )


def _list_log_scripts(cluster_dir: ClusterDir, name: str, from_s: float, to_s: float) -> Iterator[tuple[str, str]]:
    """Yield the name of each file, and the script that prints it."""
    state_dir, node = cluster_dir.node_locations(name).state_dir, cluster_dir.config.nodes.get(name)
    first = int(from_s)
    last = int(to_s) + 1
    yield "versions.txt", _VERSIONS
    if node is not None:
        # Whole files, because a line may refer to an earlier one.
        journal = _rotated_logs_script(state_dir / "journal.jsonl", first, last)
        yield "journal.jsonl", _wrap_to_run_as_owner(state_dir, journal)
        # There is no archive before the first decision is archived.
        has_archive = sh(t'set -- {state_dir / ARCHIVE}*; [ -e "$1" ] || exit 0')
        archive = _rotated_logs_script(state_dir / ARCHIVE, first, last)
        yield ARCHIVE, _wrap_to_run_as_owner(state_dir, f"{has_archive}; {archive}")
    if node is not None and node.kind is NodeKind.DATABASE:
        rotated = _wrap_to_run_as_owner(state_dir, _rotated_logs_script(state_dir / POSTGRES_LOG, first, last))
        yield POSTGRES_LOG, f"{rotated} | {_time_range_filter(first, last)}"
    if _is_local_demo_host(cluster_dir, name):
        for path in sorted(state_dir.parent.glob("*.log")):
            yield path.name, sh(t"cat {path}")
        return
    journalctl = f"journalctl -q --no-pager --utc -o short-iso-precise -S @{first} -U @{last}"
    units = " ".join(f"-u 'flightmode-{each}.service'" for each in _SERVICES)
    yield "services.log", f"{journalctl} {units}"
    yield "kernel.log", f"{journalctl} -p warning _TRANSPORT=kernel"


def _wrap_to_run_as_owner(directory: Path, script: str) -> str:
    """Make root run the script as the directory's owner, who may have put links there."""
    owner = t"$(stat -Lc '--reuid=%u --regid=%g' {directory})"
    drop = t'[ "$(id -u)" != 0 ] || set -- setpriv {owner} --clear-groups --'
    return sh(t'(set --; {drop}; cd / && "$@" sh -c {script})')


def _rotated_logs_script(path: Path, first: int, last: int) -> str:
    """The script that prints those of a log's files that overlap the period, oldest first."""
    return sh(
        t'ls -tr {path}* | while read -r f; do t=$(stat -c %Y "$f"); '
        t'if [ "$t" -ge {first} ]; then gzip -dcf "$f"; echo; fi; '
        t'if [ "$t" -gt {last} ]; then break; fi; done'
    )


def _time_range_filter(first: int, last: int) -> str:
    """The filter for the entries of the period.  Times that are not UTC get a margin."""
    limits = {"a": first, "b": last, "c": first - _ZONES_S, "d": last + _ZONES_S}
    values = " ".join(f"-v {key}=\"$(date -ud @{each} '+%F %T')\"" for key, each in limits.items())
    return (
        f"awk {values} '/^[0-9]+-[0-9]+-[0-9]+ /{{t=substr($0,1,19); "
        "skip=($3~/^(UTC|GMT)$/)?(t<a||t>b):(t<c||t>d)} !skip'"
    )
