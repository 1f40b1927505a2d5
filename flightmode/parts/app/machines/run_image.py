"""Runs a command in a release's image, with podman.  Usage, in the release's directory: run-image MODE WORD...

    words              a program and its arguments
    command, migrate   one shell command
    python             the arguments for the image's Python, which runs without ENTRYPOINT
    check              like `python`, but through the ENTRYPOINT
    build              one shell command without ENTRYPOINT, whose changes become part of the image
    store              a program outside any image, with podman set up to write the image store

This file is installed on each machine, where Debian's Python runs it, so it imports only the standard library.  It
runs as the application's user, inside the unit's sandbox.  Its shebang line, which `image_access.py` adds, enters the
user namespace in which that user is root.  It remains the unit's main process, and forwards signals.

Each start runs podman with its own state and PID namespace.  So killing this process leaves no process or stale
container behind.  Only the writable layer's directory remains, and the next start deletes it.
"""

import errno
import fcntl
import json
import os
import pwd
import re
import select
import shlex
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NoReturn

NO_PYTHON = "the image has no Python"
WATCHER_NAME = "entrypoint-wait"
"""This process has that name until the ENTRYPOINT has started the command.  A deploy's health check looks for it."""
ENTRYPOINT_S = 120.0
"""How long an ENTRYPOINT may take to start a migration, a job or `flightmode run`."""
ENTRYPOINT_S_VARIABLE = "FLIGHTMODE_ENTRYPOINT_S"
"""Overrides `ENTRYPOINT_S`.  A deploy sets it, because the first start of a release may migrate."""
SHELL_FILE = "shell"
"""A file in the release, with the path of the image's shell.  It is empty if there is none."""
NETWORK_VARIABLE = "FLIGHTMODE_RUN_IN_NETWORK"
"""The path of `run_in_network.py`.  Only the web server's unit has this variable."""
USUAL_PORT_VARIABLE = "FLIGHTMODE_USUAL_PORT"
"""On the staging site, the port that an image without `app.image.port` has in production."""
RELAYED_PORTS_VARIABLE = "FLIGHTMODE_RELAYED_PORTS"
"""The release check gets it if the web server has a network of its own: the ports that it reaches on the loopback."""
SHELLS = ("sh", "ash", "dash", "bash")
INITS = ("tini", "tini-static", "dumb-init", "catatonit")
"""Init programs, which many images use as their ENTRYPOINT."""
READS_ARGUMENTS = re.compile("[$][{]?[@*#1]")
"""Also for `grep -E`.  `release/check/probe/entrypoint.py` can't import it, and has a copy."""
_COMPLAIN_S = 10.0
"""Seconds until we log that a web server or worker has not been started.  A failed health check shows that log."""
_IMAGE_COMMAND = "{cmd}"
_DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_CANNOT_RUN = 127
_POLL_S = 0.05
_START_POLL_S = 0.5
_TCP_LISTEN = "0A"
_SCRATCH = Path("/var/tmp")
"""The mount point of a private tmpfs, which holds podman's state and the secrets."""
_SHARED = "/run/flightmode"
"""Where the container finds the scripts below, and leaves what they record."""
_MACHINE_VARIABLES = re.compile(
    r"PATH|SHELL|SHLVL|_|(OLD)?PWD|FLIGHTMODE_ENTER_IMAGE|JOURNAL_STREAM|CACHE_DIRECTORY|MEMORY_PRESSURE_\w+"
    f"|{NETWORK_VARIABLE}|{USUAL_PORT_VARIABLE}"
)
_SERVICE_VARIABLES = ("DATABASE_URL", "CACHE_URL", "QUEUE_URL")
_LOOPBACK_ADDRESS = re.compile(r"[/@]((?:127\.[0-9.]+|\[::1\]):[0-9]+)(?:[/?]|$)")
_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2)
_TIED = ("setpriv", "--pdeathsig=KILL", "unshare", "--pid", "--kill-child", "--mount-proc")
"""Runs a command in a new PID namespace, whose processes the kernel kills when this process dies."""
_INIT = "/usr/bin/tini-static"
"""Docker's init.  Podman's own exits with 1 if the program is missing, and not with 127."""
_LONGEST_LINE = 2**13
"""The longest line that is written to podman's --env-file."""

_VARIABLE = re.compile(r"\$(\w+)|\$\{(\w+)\}", re.ASCII)
_WORD_PART = re.compile(
    rf"""'[^']*'|"(?:[^"\\`$]|{_VARIABLE.pattern})*"|{_VARIABLE.pattern}|[^\s'"\\`$;&|<>()*?\[{{~#]+""", re.ASCII
)
"""A quoted string, a variable, or text without any character that is special to a shell."""
_NEEDS_SHELL = re.compile(r"\s*(\w+=|(exec|cd|set|export|source|\.|eval|ulimit|umask|:|!)(\s|$))")
"""A command that begins with an assignment or a shell builtin."""
_SCRIPT_OPTION = re.compile(r"-[a-z]*c")
"""A shell's -c, alone or as in -ec."""
_READS_FIRST_WORD = re.compile(r"\$\{?0")
_STRICT = "set -e; if (set -o pipefail) 2>/dev/null; then set -o pipefail; fi; "
"""Makes a shell stop at the first failure.  Debian 12's sh has no pipefail."""

# An ENTRYPOINT that is the web server would serve instead: a migration would not end, and a worker would look healthy.
# So its argument is a wrapper, the recorder, which notes that the command has started.  In two cases it gets the
# command itself, and the start is not verified:
# - The script branches on the command's first word, as in `case $1 in sync)`.
# - That word is a subcommand: it is not on the PATH, and the ENTRYPOINT hands it to a program, as in `exec shop "$@"`.
_THROUGH_ENTRYPOINT = """script_has() {{ printf '%s\\n' "$script" | grep -qE -- "$1"; }}
is_subcommand() {{
    ! command -v -- {word} >/dev/null || return 1
    [ -n "$script" ] || return 0
    ! script_has '[$][{{]?1|(^|[;&|]|exec|eval)[[:space:]]*"?[$][{{]?[@*]' || return 1
    printf '%s\\n' "$script" | sed -n '/exec /p;$p' | grep -qE '[[:space:]]"?[$][{{]?[@*][}}]?"?[[:space:]]*$'
}}
script={inline_script}
for word in {entrypoint}; do
    [ -f "$word" ] || word=$(command -v -- "$word" 2>/dev/null) || continue
    [ -f "$word" ] || continue
    case $word in *.sh) ;; *) head -c 100 "$word" 2>/dev/null | head -n 1 | grep -q '^#!.*sh' || continue ;; esac
    script=$(grep -v '^[[:space:]]*#' "$word")
done
if [ -n "$script" ] && ! script_has {reads_arguments}; then
    echo "flightmode: the image's ENTRYPOINT is skipped, because it ignores its arguments." >&2
    exec {shell} {shared}/command
fi
if script_has {own_verb} || is_subcommand; then
    : > {shared}/started
    exec {entrypoint} {command}
fi
exec {entrypoint} {shell} {shared}/command
"""
_RECORD_START = """: > {shared}/started
exec {command}
"""
# This recorder also saves the exit status, which an ENTRYPOINT loses if another line follows "$@".
_RECORD_STATUS = """trap : HUP INT QUIT TERM
: > {shared}/started
{command}
status=$?
: > {shared}/status.$status
exit $status
"""
_RUN_PYTHON = f'for name in python python3; do command -v $name >/dev/null && exec $name "$@"; done; echo {NO_PYTHON}'


@dataclass(frozen=True)
class Start:
    """What the container executes."""

    words: list[str]
    scripts: dict[str, str] = field(default_factory=dict)
    """The scripts that record that the ENTRYPOINT has started the command, by file name.  Empty if none is needed."""
    complaint: str = ""
    """What to print if the start is not recorded."""
    is_meant_to_end: bool = False
    entrypoint_s: float = ENTRYPOINT_S


@dataclass(frozen=True)
class _Process:
    pid: int
    parent_pid: int
    inner_pids: list[int]
    """Its PID in each nested PID namespace: podman's, and then the container's."""
    caught_signals: int
    arguments: list[str]

    def catches(self, number: int) -> bool:
        return bool(self.caught_signals & (1 << (number - 1)))

    @property
    def is_recorder(self) -> bool:
        """Whether it is the shell that waits for the command, to record its exit status."""
        return self.arguments[1:2] == [f"{_SHARED}/command"]


def split_plain_command(command: str, variables: dict[str, str]) -> list[str] | None:
    """Return the words that a shell would make of a command, or None if the command needs a real shell."""
    if _NEEDS_SHELL.match(command) or _WORD_PART.sub("", command).strip(" \t"):
        return None

    def expand(text: str) -> str:
        return _VARIABLE.sub(lambda match: variables.get(match[1] or match[2], ""), text)

    # A variable can't contain NUL, so NUL can mark the boundary between two words.
    boundary = "\0"
    words = list[str]()
    is_word_open = False
    for part in re.finditer(rf"{_WORD_PART.pattern}|[ \t]+", command, re.ASCII):
        text = part[0]
        is_quoted = text[0] in "'\""
        if is_quoted:
            value = text[1:-1] if text[0] == "'" else expand(text[1:-1])
        else:
            value = re.sub(r"[ \t\n]+", boundary, expand(text))
        for index, piece in enumerate(value.split(boundary)):
            if index > 0:
                is_word_open = False
            if is_word_open:
                words[-1] += piece
            elif piece or is_quoted:
                words.append(piece)
                is_word_open = True
    return words


def merge_environment(image: dict[str, Any], given: dict[str, str], user: str) -> dict[str, str]:
    """Return the image's ENV, overridden by the given variables, except for those that describe the machine."""
    image_variables = {name: value for name, _, value in (line.partition("=") for line in image.get("env", ()))}
    defaults = {"HOME": f"/var/lib/{user}", "USER": user, "LOGNAME": user}
    if "LANG" in image_variables:
        defaults["LANG"] = "C.UTF-8"
    app_variables = {
        name: value
        for name, value in given.items()
        if not _MACHINE_VARIABLES.fullmatch(name) and defaults.get(name) != value
    }
    return {"PATH": _DEFAULT_PATH, **image_variables, **app_variables}


def plan_network(mode: str, image: dict[str, Any], given: dict[str, str]) -> tuple[dict[str, str], list[str]]:
    """Return the variables to override, and the prefix of podman's command, which is empty on the host network."""
    is_check = mode in ("python", "check") and "PORT" in given
    if NETWORK_VARIABLE not in given and not is_check:
        return {}, []
    port = str(image.get("port") or given.get(USUAL_PORT_VARIABLE) or given["PORT"])
    if port == given["PORT"]:
        return {}, []
    urls = (given.get(name, "").replace("localhost:", "127.0.0.1:") for name in _SERVICE_VARIABLES)
    services = sorted({address for url in urls for address in _LOOPBACK_ADDRESS.findall(url)})
    if is_check:
        return {RELAYED_PORTS_VARIABLE: " ".join(address.rpartition(":")[2] for address in services)}, []
    return {"PORT": port}, [given[NETWORK_VARIABLE], given["PORT"], port, " ".join(services)]


def plan_start(
    mode: str, asked: list[str], image: dict[str, Any], variables: dict[str, str], shell: str, *, is_job: bool = False
) -> Start:
    """Return what to execute.  `shell` is empty if the image has none."""
    # To Docker, [""] means no ENTRYPOINT.
    entrypoint = [] if image.get("entrypoint") == [""] else list(image.get("entrypoint", ()))
    if mode == "command" and asked == [_IMAGE_COMMAND]:
        return Start([*entrypoint, *image.get("cmd", ())])
    words, command = _find_command(mode, asked, variables, shell)
    # The image's shell expands variables: only it knows HOME, and no secret then appears in podman's arguments.
    needs_expansion = command != shlex.join(words)
    direct_start = Start([shell, "-c", f"exec {command}"] if shell and needs_expansion else words)
    # An ENTRYPOINT may migrate the database, so the release check decides whether to run it.
    if mode in ("build", "python") or not entrypoint or not words or words[: len(entrypoint)] == entrypoint:
        return direct_start
    if _ends_in_shell(entrypoint):
        return Start([*entrypoint, f"exec {command}"])
    if not shell:
        # Without a shell, the start can't be recorded, and the ENTRYPOINT can't be a setup script.
        _say("the image's ENTRYPOINT is skipped, because it may be the web server.")
        return direct_start
    entrypoint_s = float(variables.get(ENTRYPOINT_S_VARIABLE, ENTRYPOINT_S))
    complaint = (
        f'flightmode: the image\'s ENTRYPOINT has not started {words[0]!r}. A script must end with exec "$@". '
        f"If its migration takes over {entrypoint_s:.0f} s in a deploy, raise app.start_s. "
        "If the ENTRYPOINT is the web server, write entrypoint = [] into [app.image], and "
        f"command = {json.dumps(shlex.join([*entrypoint, *image.get('cmd', ())]))} into [app]."
    )
    inline_script = ""
    if _ends_in_shell(entrypoint[:-1]) and not _READS_FIRST_WORD.search(entrypoint[-1]):
        inline_script = entrypoint[-1]
        if not READS_ARGUMENTS.search(inline_script):
            # This is the shell form of ENTRYPOINT.
            _say("the image's ENTRYPOINT is skipped, because it ignores its arguments.")
            return direct_start
        # `sh -c` takes the next word as $0, so "$@" would lack the command's program.
        entrypoint.append("sh")
    script = _THROUGH_ENTRYPOINT.format(
        entrypoint=shlex.join(entrypoint),
        inline_script=shlex.quote(inline_script),
        command=command,
        word=shlex.quote(words[0]),
        reads_arguments=shlex.quote(READS_ARGUMENTS.pattern),
        own_verb=shlex.quote(_match_own_verb(words[0])),
        shell=shell,
        shared=_SHARED,
    )
    # A web server and a worker run until they are stopped.  Other commands are judged by their exit status.
    ends = mode != "command" or is_job
    recorder = (_RECORD_STATUS if ends else _RECORD_START).format(command=command, shared=_SHARED)
    return Start([shell, f"{_SHARED}/start"], {"start": script, "command": recorder}, complaint, ends, entrypoint_s)


def _match_own_verb(word: str) -> str:
    """Return a pattern for `grep -E` that finds a branch on this word, as in `web|sync)` or `[ "$1" = sync ]`."""
    quoted = f"[\"']?{re.escape(word)}[\"']?"
    return rf"(^|in|;;|\|)\s*{quoted}\s*[|)]|\s==?\s+{quoted}\s+\]"


def _find_command(mode: str, asked: list[str], variables: dict[str, str], shell: str) -> tuple[list[str], str]:
    """Return the command as a list of arguments, and as code for the image's shell."""
    if mode == "words":
        words = asked
    elif mode in ("python", "check"):
        words = [shell, "-c", _RUN_PYTHON, "python", *asked] if shell else ["python3", *asked]
    elif (plain_words := split_plain_command(asked[0], variables)) is not None:
        return plain_words, asked[0]
    elif shell:
        words = [shell, "-c", asked[0] if mode == "command" else f"{_STRICT}{asked[0]}"]
    else:
        _fail("the image has no shell, so a command may have only words, quotes and $VARIABLES")
    return words, shlex.join(words)


def _ends_in_shell(words: list[str]) -> bool:
    """Whether a shell would run the next argument as code, as after `sh -c`."""
    has_shell = any(word.endswith("sh") for word in words[:-1])
    return has_shell and _SCRIPT_OPTION.fullmatch(words[-1]) is not None


def configure_podman(store: Path, layer: Path | None) -> dict[str, str]:
    """Write podman's settings, and return its variables.  With a `layer`, it writes there and only reads the store."""
    subprocess.run(["/bin/mount", "-t", "tmpfs", "-o", "mode=700", "tmpfs", _SCRATCH], check=True, env={})
    # Podman's database holds the containers' variables, so it stays on the tmpfs.  Podman 5 uses db.sql.
    (_SCRATCH / "libpod").mkdir()
    for name in ("libpod", "db.sql"):
        with suppress(FileExistsError):
            ((layer or store) / name).symlink_to(_SCRATCH / name)
    read_only = f'[storage.options]\nadditionalimagestores = ["{store}"]\n' if layer else ""
    (_SCRATCH / "storage.conf").write_text(f"""[storage]
driver = "overlay"
graphroot = "{layer or store}"
rootless_storage_path = "{layer or store}"
runroot = "{_SCRATCH}/run"
{read_only}""")
    (_SCRATCH / "containers.conf").write_text(f"""[containers]
keyring = false
default_sysctls = []
init_path = "{_INIT}"
[network]
network_backend = "netavark"
network_config_dir = "{_SCRATCH}/networks"
[engine]
runtime = "crun"
cgroup_manager = "cgroupfs"
events_logger = "none"
lock_type = "file"
tmp_dir = "{_SCRATCH}/tmp"
""")
    return {
        "PATH": _DEFAULT_PATH,
        "HOME": str(_SCRATCH),
        "XDG_RUNTIME_DIR": str(_SCRATCH),
        "TMPDIR": "/tmp",
        "CONTAINERS_CONF": f"{_SCRATCH}/containers.conf",
        "CONTAINERS_STORAGE_CONF": f"{_SCRATCH}/storage.conf",
        # As under `podman unshare`: the user namespace exists already.
        "_CONTAINERS_USERNS_CONFIGURED": "done",
        "_CONTAINERS_ROOTLESS_UID": str(_read_machine_uid()),
        "_CONTAINERS_ROOTLESS_GID": Path("/proc/self/gid_map").read_text().split()[1],
    }


def _read_machine_uid() -> int:
    return int(Path("/proc/self/uid_map").read_text().split()[1])


@contextmanager
def open_layer(layers: Path) -> Iterator[Path]:
    """Create and lock a directory for a writable layer.  Delete the unlocked ones, whose process was killed.

    It is created on the spare file system if that has more room.  `layer_scan.py` reads the PID in its name.
    """
    areas = sorted(layers.parent.glob(f"{layers.name}*"))
    with _lock(layers, fcntl.LOCK_EX):
        for earlier in [directory for area in areas for directory in area.iterdir()]:
            with suppress(BlockingIOError, FileNotFoundError), _lock(earlier, fcntl.LOCK_EX | fcntl.LOCK_NB):
                _delete_layer(earlier)
        try:
            layer = Path(tempfile.mkdtemp(prefix=f"{os.getpid()}.", dir=max(areas, key=_measure_room)))
        except OSError as failure:
            if failure.errno != errno.ENOSPC:
                raise
            _fail(f"running containers have filled {layers}. Restart the web server or worker that writes the files.")
        held = os.open(layer, os.O_RDONLY)
        fcntl.flock(held, fcntl.LOCK_EX)
    try:
        yield layer
    finally:
        _delete_layer(layer)
        os.close(held)


def touch_until_started(layer: Path, proof: Path | None, port: int | None) -> None:
    """Touch the layer until the ENTRYPOINT has started the command, and the web server listens on its port.

    `layer_scan.py` counts `app.start_s` from that time.  After a reboot, a start may wait long for the database.
    """
    with suppress(FileNotFoundError):
        while (proof and not os.path.lexists(proof)) or (port and not _is_listening(port)):
            time.sleep(_START_POLL_S)
            os.utime(layer)


def _is_listening(port: int) -> bool:
    rows = (line.split() for table in Path("/proc/net").glob("tcp*") for line in table.read_text().splitlines())
    return any(row[1].endswith(f":{port:04X}") and row[3] == _TCP_LISTEN for row in rows)


def _measure_room(area: Path) -> int:
    """Return the free bytes, or fewer if inodes would run out first."""
    space = os.statvfs(area)
    return min(space.f_bavail, space.f_favail * space.f_blocks // (space.f_files or 1)) * space.f_frsize


def _delete_layer(layer: Path) -> None:
    """Delete a layer.  The next start retries a failure.  `shutil.rmtree` raises RecursionError in a deep tree."""
    subprocess.run(["/bin/rm", "-rf", "--one-file-system", layer], check=False, env={})


@contextmanager
def _lock(directory: Path, operation: int) -> Iterator[None]:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, operation)
        yield
    finally:
        os.close(descriptor)


def list_run_options(mode: str, image: dict[str, Any], start: Start, mounts: list[str]) -> list[str]:
    """Return the options of `podman run` that don't carry variables."""
    options = ["--pull=never", "--network=host", "--uts=host", "--cgroups=disabled", "--cgroupns=host"]
    options += ["--log-driver=none", "--sdnotify=ignore", "--systemd=false", "--http-proxy=false", "--ulimit=host"]
    options += ["--security-opt=no-new-privileges", "--unsetenv-all", f"--entrypoint={json.dumps(start.words[:1])}"]
    # Group 0 is the application's group on the machine, which may write the directories in `mounts`.
    options += ["--group-add=0", *(f"--volume={mount}" for mount in mounts)]
    # PID 1 ignores signals that it has no handler for, so an init runs first.  But s6-overlay's /init must be PID 1.
    if image.get("entrypoint") != ["/init"] or mode == "build":
        options.append("--init")
    if mode == "words":
        options += ["--interactive", "--detach-keys=", *(["--tty"] if os.isatty(0) and os.isatty(1) else [])]
    if mode == "build":
        options += ["--name=build", "--cap-add=DAC_OVERRIDE", "--image-volume=ignore"]
    return options


def pass_variables(variables: dict[str, str], given: dict[str, str], podman_variables: dict[str, str]) -> list[str]:
    """Write the --env-file, and return podman's options for the variables.  They show no value from `given`.

    Those values may be secrets.  One that is too long for the file, or has a line break, is added to
    `podman_variables`.  The image's own variables never are, because podman runs outside the container.
    """
    options = [f"--env-file={_SCRATCH}/variables"]
    lines = []
    for name, value in variables.items():
        line = f"{name}={value}"
        if not re.search(r"[\r\n]", line) and len(line) <= _LONGEST_LINE:
            lines.append(f"{line}\n")
        elif given.get(name) != value:
            options.append(f"--env={line}")
        elif name in podman_variables:
            _fail(f"in an image, the variable {name} can't have a line break or more than {_LONGEST_LINE} characters")
        else:
            podman_variables[name] = value
            options.append(f"--env={name}")
    (_SCRATCH / "variables").write_bytes(os.fsencode("".join(lines)))
    return options


def _list_container_processes() -> list[_Process]:
    """Return the container's processes without zombies, sorted by their PID in the container."""
    children = dict[int, list[_Process]]()
    for name in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError):
            text = Path(f"/proc/{name}/status").read_text(errors="replace")
            fields = {key: value.split() for key, _, value in (line.partition(":") for line in text.split("\n"))}
            if fields["State"][0] != "Z":
                inner_pids = [int(pid) for pid in fields["NSpid"][1:]]
                caught_signals = int(fields["SigCgt"][0], 16)
                command = Path(f"/proc/{name}/cmdline").read_bytes() if len(inner_pids) > 1 else b""
                arguments = os.fsdecode(command).split("\0")
                process = _Process(int(name), int(fields["PPid"][0]), inner_pids, caught_signals, arguments)
                children.setdefault(process.parent_pid, []).append(process)
    family = list(children.get(os.getpid(), ()))
    for process in family:
        family.extend(children.get(process.pid, ()))
    contained = (process for process in family if len(process.inner_pids) > 1)
    return sorted(contained, key=lambda process: process.inner_pids[1])


def _find_receivers(process: _Process, number: int, processes: list[_Process]) -> list[int]:
    """Return the PIDs to signal: this process, or else its descendants.

    A shell without a trap is skipped.  It would exit at once, and end the container in the middle of a worker's
    task.  An init is skipped if it would forward the signal to such a shell.
    """
    children = [other for other in processes if other.parent_pid == process.pid]
    below = [pid for child in children for pid in _find_receivers(child, number, processes)]
    program = os.path.basename(process.arguments[0])
    # A shell catches SIGINT even without a trap, so look at SIGTERM: a script that traps one traps both.
    has_trap = process.catches(signal.SIGTERM if number == signal.SIGINT else number)
    is_deaf_shell = process.is_recorder or (program in SHELLS and not has_trap)
    is_init_of_deaf_shell = program in INITS and below != [child.pid for child in children]
    return below if children and (is_deaf_shell or is_init_of_deaf_shell) else [process.pid]


class Container:
    """A running `podman run`."""

    def __init__(self, words: list[str], variables: dict[str, str], stop_signal: int) -> None:
        self._stop_signal = stop_signal
        self._has_init = "--init" in words
        self._is_interactive = "--interactive" in words
        self._last_pids: set[int] = set()
        """The processes that got a stop signal in place of their shell.  The container is killed when they exit."""
        self._fatal_signal = 0
        self._podman = subprocess.Popen([*_TIED, *words], env=variables, cwd="/", start_new_session=True)
        for number in _SIGNALS:
            signal.signal(number, lambda number, _: self._pass_signal(number))
        signal.signal(signal.SIGWINCH, lambda number, _: os.killpg(self._podman.pid, number))

    def _pass_signal(self, number: int) -> None:
        processes = _list_container_processes()
        if self._has_init:
            processes = processes[1:]
        if not processes:
            self._fatal_signal = number
            self._podman.kill()
            return
        main = processes[0]
        inner_number = self._stop_signal if number == signal.SIGTERM else number
        is_ctrl_c = number == signal.SIGINT and self._is_interactive
        if is_ctrl_c:
            # As at a terminal, it reaches all processes.
            receivers = {process.pid for process in processes}
        else:
            # If the ENTRYPOINT passes the signal on, it reaches only the recorder.
            tops = [main, *(process for process in processes if process.is_recorder)]
            receivers = {pid for top in tops for pid in _find_receivers(top, inner_number, processes)}
        for pid in receivers:
            with suppress(ProcessLookupError):
                os.kill(pid, inner_number)
                os.kill(pid, signal.SIGCONT)
        if number in (signal.SIGTERM, signal.SIGINT) and not is_ctrl_c and main.pid not in receivers:
            self._last_pids = receivers

    def await_file(self, proof: Path, within_s: float) -> bool:
        """Wait until the file exists or the container has ended, and return False if the time ran out first."""
        deadline_s = time.monotonic() + within_s
        while not os.path.lexists(proof) and self._podman.poll() is None:
            if time.monotonic() > deadline_s:
                return False
            time.sleep(_POLL_S)
        return True

    def kill(self) -> None:
        self._podman.kill()

    def _has_outlived_stop(self) -> bool:
        """Whether a shell has gone on to its next command, after the one that got the stop signal."""
        living_pids = {process.pid for process in _list_container_processes()}
        return bool(self._last_pids and living_pids) and living_pids.isdisjoint(self._last_pids)

    def wait(self) -> int:
        """Return the exit status, as a shell would.  Death by the image's STOPSIGNAL is reported as SIGTERM."""
        woken, waker = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(waker)
        watched = [woken]
        if self._podman.poll() is None:
            watched.append(os.pidfd_open(self._podman.pid))
        while self._podman.poll() is None:
            timeout_s = 1.0 if self._last_pids else None
            readable, _, _ = select.select(watched, [], [], timeout_s)
            if woken in readable:
                os.read(woken, 100)
            elif self._has_outlived_stop():
                self._fatal_signal = signal.SIGTERM
                self._podman.kill()
        status = self._podman.returncode
        if self._fatal_signal:
            return 128 + self._fatal_signal
        if status == 128 + self._stop_signal:
            return 128 + signal.SIGTERM
        return status if status >= 0 else 128 - status


def parse_signal(name: str) -> int:
    """Return the number of a STOPSIGNAL.  An unknown one counts as SIGTERM."""
    base, _, offset = name.upper().removeprefix("SIG").partition("+")
    number = int(base) if base.isdecimal() else getattr(signal.Signals, f"SIG{base}", 0)
    number += int(offset) if offset.isdecimal() else 0
    return number if number in signal.valid_signals() else signal.SIGTERM


def _supervise(container: Container, start: Start, shared: Path) -> int:
    """Wait for the container, and return the command's exit status.  The container controls the files in `shared`."""
    if not start.scripts:
        return container.wait()
    proof = shared / "started"
    Path("/proc/self/comm").write_text(WATCHER_NAME)
    is_late = not container.await_file(proof, start.entrypoint_s if start.is_meant_to_end else _COMPLAIN_S)
    if not os.path.lexists(proof):
        print(start.complaint, file=sys.stderr, flush=True)
    if is_late and start.is_meant_to_end:
        container.kill()
    container.await_file(proof, float("inf"))
    Path("/proc/self/comm").write_text("run-image")
    status = container.wait()
    if status == 0 and not os.path.lexists(proof):
        return _CANNOT_RUN
    failures = [int(file.suffix[1:]) for file in shared.glob("status.*") if re.fullmatch(r"\.[0-9]{1,3}", file.suffix)]
    return status or max(failures, default=0)


def list_mounts(mode: str, asked: list[str], user: str, given: dict[str, str]) -> list[str]:
    """Return the container's bind mounts.  They don't depend on the image."""
    if mode == "build":
        # A build may create setuid files, which must stay inside the store.
        return []
    mounts = [f"/var/lib/{user}:/var/lib/{user}"]
    if mode in ("python", "check"):
        mounts.append(f"{asked[0]}:{asked[0]}:ro")
    if runtime_dir := given.get("RUNTIME_DIRECTORY"):
        os.chmod(runtime_dir, 0o775)
        mounts.append(f"{runtime_dir}:{runtime_dir}")
    return mounts


def run_container(
    mode: str, asked: list[str], release: Path, user: str, podman_variables: dict[str, str], layer: Path | None = None
) -> int:
    """Run the command, and return its exit status."""
    image = json.loads((release.parent.parent / "images" / release.name).read_bytes())
    given = dict(os.environ)
    network_variables, in_network = plan_network(mode, image, given)
    variables = merge_environment(image, given, user) | network_variables
    shell = (release / SHELL_FILE).read_text()
    start = plan_start(mode, asked, image, variables, shell, is_job="FLIGHTMODE_JOB" in given)
    shared = _SCRATCH / "shared"
    shared.mkdir()
    shared.chmod(0o1777)
    for name, text in start.scripts.items():
        (shared / name).write_bytes(os.fsencode(text))
    mounts = [f"{shared}:{_SHARED}", *list_mounts(mode, asked, user, given)]
    tag = f"localhost/release:{release.name}"
    options = [*list_run_options(mode, image, start, mounts), *pass_variables(variables, given, podman_variables)]
    words = [*in_network, "podman", "run", *options, tag, *start.words[1:]]
    if layer:
        proof = shared / "started" if start.scripts else None
        port = int(given["PORT"]) if NETWORK_VARIABLE in given else None
        threading.Thread(target=touch_until_started, args=(layer, proof, port), daemon=True).start()
    status = _supervise(Container(words, podman_variables, parse_signal(image.get("stop_signal", ""))), start, shared)
    if mode == "build":
        if status == 0:
            # `podman commit` would store the container's variables, including the secrets.
            blanks = [f"--change=ENV {name}=" for name in variables if name in given]
            _call_podman(["commit", "--quiet", *blanks, "build", tag], podman_variables)
        _call_podman(["rm", "--force", "--ignore", "build"], podman_variables)
    return status


def _call_podman(words: list[str], podman_variables: dict[str, str]) -> None:
    subprocess.run([*_TIED, "podman", *words], env=podman_variables, stdout=subprocess.DEVNULL, check=True)


def _say(text: str) -> None:
    print(f"flightmode: {text}", file=sys.stderr, flush=True)


def _fail(text: str) -> NoReturn:
    _say(text)
    sys.exit(_CANNOT_RUN)


def main() -> None:
    mode, *asked = sys.argv[1:]
    release = Path.cwd()
    Path("/proc/self/comm").write_text("run-image")
    user = pwd.getpwuid(_read_machine_uid()).pw_name
    store = Path("/var/lib/containers", user)
    if mode == "store":
        os.execve(asked[0], asked, configure_podman(store, None))
    if mode == "build":
        sys.exit(run_container(mode, asked, release, user, configure_podman(store, None)))
    with open_layer(release.parent.parent / "containers" / "layers") as layer:
        status = run_container(mode, asked, release, user, configure_podman(store, layer), layer)
    # Die by the same signal, because systemd treats an exit status such as 143 as a failure.
    if status - 128 in (signal.SIGHUP, signal.SIGINT, signal.SIGKILL, signal.SIGTERM):
        if status - 128 != signal.SIGKILL:
            signal.signal(status - 128, signal.SIG_DFL)
        os.kill(os.getpid(), status - 128)
    sys.exit(status)


if __name__ == "__main__":
    main()
