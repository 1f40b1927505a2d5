"""Finds the logs of this machine, and reads their last lines."""

import os
import shutil
import signal
import subprocess
from collections import deque
from collections.abc import Iterator, Sequence
from json import loads
from pathlib import Path
from typing import IO, Final

from flightmode.errors import FileMissing, ProgramMissing, RequestWrong
from flightmode.model.app import app_paths
from flightmode.model.web.entry_controller_settings import DIRECTORY
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.logs.postgres_file import list_rotated_files, read_lines
from flightmode.operations.logs.sources import NO_ACCESS_LOG, LogPeriod, LogSource, choose_machines
from flightmode.process.drop_root_file_rights import find_directory_owner
from flightmode.process.symlink_safe_path import OwnerPath
from flightmode.provision.desired.systemd_units import PROGRAM
from flightmode.shell_template import sh

_DIRECTORIES: Final = {"app": app_paths.DIRECTORY, "entry": DIRECTORY, "access": DIRECTORY}


def _is_remote_node(cluster_dir: ClusterDir, asked: str) -> bool:
    """Whether that node's logs are on another machine.

    All machines use the same path for logs, unless several nodes share one machine.
    """
    mine, state_dir = cluster_dir.find_own_node(), cluster_dir.node_locations(asked).state_dir
    if mine in (None, asked):
        return mine is None and not state_dir.exists()
    return not state_dir.exists() or state_dir == cluster_dir.node_locations(mine).state_dir


def refuse_remote_node(cluster_dir: ClusterDir, asked: str, source: LogSource, options: Sequence[str]) -> None:
    """Raise RequestWrong if that node's logs are on another machine.  Its hint has the user's `options`."""
    if _is_remote_node(cluster_dir, asked):
        text = f"the logs of {asked} are on its own machine, not on this one"
        raise RequestWrong(text, hint=_format_ssh_line(cluster_dir, asked, source, options))


def _format_ssh_line(cluster_dir: ClusterDir, machine: str, source: LogSource, options: Sequence[str]) -> str:
    login = cluster_dir.ssh_arguments(cluster_dir.host_of(machine))
    return " ".join(["ssh", login, PROGRAM, "logs", *source.option.split(), *options])


def is_operator_machine(cluster_dir: ClusterDir, source: LogSource, asked: str | None) -> bool:
    """Whether this machine is none of the cluster's, and so reads their logs over SSH."""
    if cluster_dir.is_installed or cluster_dir.find_own_node() is not None:
        return False
    if source.name in _DIRECTORIES:
        return not os.path.exists(_DIRECTORIES[source.name])
    nodes = [each for each in cluster_dir.config.nodes if asked in (None, each)]
    return not any(cluster_dir.node_locations(each).state_dir.exists() for each in nodes)


def refuse_missing_log(cluster_dir: ClusterDir, source: LogSource, asked: str | None, options: Sequence[str]) -> None:
    """Raise RequestWrong unless this machine has that log, and is `asked` if that is given."""
    name = choose_machines(source, asked)[0]
    mine = cluster_dir.find_own_machine()
    could_be = [mine] if mine is not None else list(cluster_dir.config.provision.apps)
    directory = _DIRECTORIES.get(source.name)
    has_it = os.path.exists(directory) if directory else {*could_be} & {*source.machines}
    if not has_it or mine not in (None, *source.machines) or asked not in (None, *could_be):
        what = {"app": "application", "access": "entry"}.get(source.name, source.name)
        text = f"the logs of the {what} on {name} are on its own machine, not on this one"
        raise RequestWrong(text, hint=_format_ssh_line(cluster_dir, name, source, options))


def refuse_missing_access_log(path: Path) -> None:
    """Raise FileMissing if this machine's entry writes no access log.  The reader reports other errors."""
    try:
        path.lstat()
    except FileNotFoundError:
        raise FileMissing(NO_ACCESS_LOG, hint="flightmode logs --entry") from None
    except OSError:
        return


def find_log_file(cluster_dir: ClusterDir, node: str, what: str) -> Path | None:
    """Return the log's file, or None if it goes to journald, as under systemd."""
    locations = cluster_dir.node_locations(node)
    if what == "postgres":
        return locations.postgres_log
    places = [locations.state_dir, locations.state_dir / "log", locations.state_dir.parent]
    found = [path for each in places for path in each.glob(f"{what}*.log") if path.is_file()]
    return max(found, key=lambda path: path.stat().st_mtime, default=None)


def tail(path: Path, period: LogPeriod) -> list[str]:
    """The last lines of a file.  Raises FileMissing."""
    try:
        with OwnerPath(path).open("rb") as file:
            file.seek(_find_offset_since(file, period.since_s))
            lines = deque(file, maxlen=period.count)
            return [line.decode(errors="replace").rstrip("\n") for line in lines]
    except OSError as wrong:
        raise FileMissing(f"{path} can't be read: {wrong.strerror}", hint=sh(t"ls -l {path}")) from None


def tail_with_rotated(path: Path, period: LogPeriod) -> list[str]:
    """The last lines of a file and of those that it was rotated to.  Raises FileMissing."""
    newest = tail(path, period)
    rotated = list_rotated_files(str(path), None, period.since_s)
    for older in reversed(rotated):
        missing = None if period.count is None else period.count - len(newest)
        if missing != 0:
            newest = tail(Path(older), LogPeriod(missing, period.since_s)) + newest
    return newest


def _find_offset_since(file: IO[bytes], since_s: float) -> int:
    """Return the offset of the first line from that time on."""
    if not since_s:
        return 0
    first = next((line for line in read_lines(file) if line.wall_s >= since_s), None)
    return file.tell() if first is None else first.offset


def follow_file(path: Path, period: LogPeriod) -> Iterator[str]:
    """Yield the last lines and then all new ones, also across a log rotation.

    Raises FileMissing.
    """
    found = tail(path, period)
    start = f"--lines={len(found) if period.since_s else period.count}"
    if period.count is None:
        with OwnerPath(path).open("rb") as file:
            start = f"--bytes=+{_find_offset_since(file, period.since_s) + 1}"
    argv = ["tail", start, f"--pid={os.getpid()}", "-F", "--", str(path)]
    if os.geteuid() == 0:
        user, group = find_directory_owner(path.parent)
        argv = ["setpriv", f"--reuid={user}", f"--regid={group}", "--clear-groups", "--", *argv]
    # The reader may exit first, as `head` does.
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True, errors="replace") as ran:
        assert ran.stdout is not None
        try:
            for line in ran.stdout:
                yield line.rstrip("\n")
        finally:
            ran.terminate()


def exec_journalctl(source: LogSource, period: LogPeriod, *, follow: bool, json: bool) -> None:
    """Replace this process with journalctl.  Raises ProgramMissing."""
    if shutil.which("journalctl") is None:
        text = "there is no log file in the state directory, and no journalctl on this machine"
        raise ProgramMissing(text, hint="flightmode check")
    argv = ["journalctl", "--no-pager", *source.filters]
    argv += (
        _add_grep_limit(argv, source.grep, period, follow=follow)
        if source.grep
        else _add_journalctl_limit(argv, period)
    )
    argv += ["--follow"] if follow else []
    argv += ["--output=json"] if json else []
    os.execvp(argv[0], argv)


def _add_grep_limit(argv: Sequence[str], grep: Sequence[str], period: LogPeriod, *, follow: bool) -> list[str]:
    """Start at the oldest wanted match.  `--lines` would count the hidden lines, or reverse the order."""
    search = [
        *argv,
        *grep,
        "--reverse",
        f"--lines={period.count or 1}",
        "--quiet",
        "--output=json",
        "--output-fields=_PID",
    ]
    ran = subprocess.run(search, capture_output=True, check=False)
    if ran.returncode != 0 and ran.stderr:
        # The real run then shows all lines, or the error.
        return _add_journalctl_limit(argv, period)
    found = [e for e in map(loads, ran.stdout.splitlines()) if int(e["__REALTIME_TIMESTAMP"]) >= period.since_s * 1e6]
    if not found and not follow:
        # Without a match, --grep would exit with 1.
        return ["--lines=0"]
    start = f"--cursor={found[-1]['__CURSOR']}" if found and period.count else f"--since=@{max(1, int(period.since_s))}"
    return [*grep, start, "--no-tail"]


def _add_journalctl_limit(argv: Sequence[str], period: LogPeriod) -> list[str]:
    """Choose the stricter limit.  With both, Debian 12's journalctl would keep the first lines."""
    newest, since = f"--lines={period.count}", f"--since=@{int(period.since_s)}"
    if not period.since_s:
        return [newest]
    if period.count is not None:
        probe = [*argv, since, "--quiet", "--output=json", "--output-fields=_PID"]
        found = subprocess.run(probe, stdout=subprocess.PIPE, check=False).stdout
        if found.count(b"\n") > period.count:
            return [newest]
    return [since, "--no-tail"]
