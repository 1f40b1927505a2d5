"""Runs a command in an unpacked image.  Usage, in the release's directory: enter-image MODE WORD...

This file is installed on each machine, where Debian's Python runs it, so it imports only the standard library.  It
runs as the application's user, inside the unit's sandbox.  It replaces itself with the command, so that the command
receives the unit's signals.

It creates a user namespace, which lets it mount the sandbox's /proc, /dev and /tmp in the image and call chroot(2).
The command gains no rights from that: execve(2) drops the capabilities, and a process in a chroot can't create
another user namespace.  See unshare(2).
"""

import ctypes
import json
import os
import pwd
import re
import select
import shlex
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NoReturn

ROOTFS = "rootfs"
SHARED_DIRECTORIES = ("/proc", "/dev", "/sys", "/run", "/tmp", "/var/tmp")
SHARED_FILES = ("/etc/resolv.conf", "/etc/hosts")
NO_PROGRAM = "the image has no program"
WATCHER_NAME = "entrypoint-wait"
"""The process name by which a deploy's health check sees that an ENTRYPOINT has not started its command."""
ENTRYPOINT_S = 120.0
"""How long an ENTRYPOINT may take to start a migration, a job or `flightmode run`."""
_COMPLAIN_S = 10.0
"""When a web server or a worker logs that it is still not started.  A failed health check shows that log."""
_IMAGE_COMMAND = "{cmd}"
_DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_NEW_USER_AND_MOUNT_NAMESPACES = 0x10000000 | 0x00020000
_RECURSIVE_BIND = 0x1000 | 0x4000
_CANNOT_RUN = 127

_VARIABLE = re.compile(r"\$(\w+)|\$\{(\w+)\}", re.ASCII)
_WORD_PART = re.compile(
    rf"""'[^']*'|"(?:[^"\\`$]|{_VARIABLE.pattern})*"|{_VARIABLE.pattern}|[^\s'"\\`$;&|<>()*?\[{{~#]+""", re.ASCII
)
"""A quoted string, a variable, or text without any character that is special to a shell."""
_NEEDS_SHELL = re.compile(r"\s*(\w+=|(exec|cd|set|export|source|\.|eval|ulimit|umask|:|!)(\s|$))")
"""A command that begins with an assignment or a shell builtin."""
_READS_ARGUMENTS = re.compile(r"\$\{?[@*#1]")
_COMMENT = re.compile(r"^[ \t]*#.*", re.MULTILINE)
_SCRIPT_OPTION = re.compile(r"-[a-z]*c")
"""A shell's -c, alone or as in -ec."""
_STRICT = "set -e; if (set -o pipefail) 2>/dev/null; then set -o pipefail; fi; "
"""Makes a shell stop at the first failure.  Debian 12's sh has no pipefail."""

# The ENTRYPOINT gets one of the first two scripts in place of the command.  The third runs the ENTRYPOINT.
# A signal goes to the whole process group.  The traps keep both shells alive until the command has handled it.
# tini starts another group, and by default would pass a signal only to the shell in it.
_RECORD_START = """: > {file}.started
exec {command}
"""
_RECORD_STATUS = """trap : HUP INT QUIT TERM
: > {file}.started
(exec {command})
status=$?
echo $status > {file}.status
exit $status
"""
_READ_STATUS = f"""trap : HUP INT QUIT TERM
TINI_KILL_PROCESS_GROUP=1 "$@"
entrypoint_status=$?
status=
[ ! -s {{file}}.status ] || read -r status < {{file}}.status
[ -e {{file}}.started ] || echo {{complaint}} >&2
rm -f {{file}} {{file}}.started {{file}}.status 2>/dev/null
[ $entrypoint_status = 0 ] || exit $entrypoint_status
exit ${{{{status:-{_CANNOT_RUN}}}}}
"""
_RELAY = "trap '' HUP INT QUIT TERM; exec 3<&0; /bin/cat <&3 &"
"""Starts a `cat` that is not a child of the command.  It ends when the last writer has closed the pipe."""


@dataclass(frozen=True, slots=True)
class Start:
    """What to execute."""

    words: list[str]
    proof: str = ""
    """The file that appears when the ENTRYPOINT has started the command.  It is empty if no proof is needed."""
    complaint: str = ""
    """What to print if that file does not appear."""
    is_meant_to_end: bool = False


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


def merge_environment(image: dict[str, Any], given: dict[str, str]) -> dict[str, str]:
    """Return the image's ENV, overridden by the given variables, except for those that describe the machine."""
    image_variables = {name: value for name, _, value in (line.partition("=") for line in image.get("env", ()))}
    machine_names = {"PATH", "SHELL", "OLDPWD", "FLIGHTMODE_ENTER_IMAGE"}
    # C.UTF-8 is only the default, so the image's own LANG wins.
    if given.get("LANG") == "C.UTF-8" and "LANG" in image_variables:
        machine_names.add("LANG")
    app_variables = {name: value for name, value in given.items() if name not in machine_names}
    return {"PATH": _DEFAULT_PATH, **image_variables, **app_variables, "PWD": image.get("workdir") or "/"}


def find_python_user_base(image: dict[str, Any]) -> str | None:
    """Return where `pip install --user` has put packages in the image.  Call it after `change_root`.

    Python looks for them in $HOME, but here $HOME is the application's home, not that of the image's user.
    """
    user = image.get("user", "").partition(":")[0] or "0"
    with open("/etc/passwd", "rb") as file:
        accounts = [os.fsdecode(line).split(":") for line in file if line.count(b":") == 6]
    homes = [line.removeprefix("HOME=") for line in image.get("env", ()) if line.startswith("HOME=")]
    homes += [home for name, _, uid, _, _, home, _ in accounts if user in (name, uid)]
    return next((f"{home}/.local" for home in homes if os.path.isdir(f"{home}/.local/lib")), None)


def _read_shell_script(word: str, path: str) -> str | None:
    """Return the text of the shell script that a word names, or None if it names none."""
    file = word if os.path.isfile(word) else shutil.which(word, path=path)
    if file is None:
        return None
    with open(file, "rb") as program:
        text = program.read(2**20).decode(errors="replace")
    return text if file.endswith(".sh") or re.match(r"#!.*sh\b", text) else None


def _read_entrypoint_script(entrypoint: list[str], path: str) -> str | None:
    """Return the code of an ENTRYPOINT's last shell script, or None if it has none."""
    if _ends_in_shell(entrypoint[:-1]):
        return entrypoint[-1]
    scripts = [text for word in entrypoint if (text := _read_shell_script(word, path)) is not None]
    return _COMMENT.sub("", scripts[-1]) if scripts else None


def _ends_in_shell(words: list[str]) -> bool:
    """Whether the next word would be a shell's code, as after `sh -c`."""
    has_shell = any(word.endswith("sh") for word in words[:-1])
    return has_shell and _SCRIPT_OPTION.fullmatch(words[-1]) is not None


def _find_shell(path: str) -> list[str] | None:
    if bash := shutil.which("bash", path=f"{path}:{_DEFAULT_PATH}"):
        return [bash, "--norc"]
    return ["/bin/sh"] if os.path.exists("/bin/sh") else None


def _split_command(command: str, variables: dict[str, str], *, is_strict: bool) -> list[str]:
    """Return the words that run a shell command.  If it `is_strict`, a failure of `a` in `a; b` or `a | b` counts."""
    if (words := split_plain_command(command, variables)) is not None:
        return words
    shell = _find_shell(variables["PATH"])
    if shell is None:
        _fail("the image has no shell, so a command may have only words, quotes and $VARIABLES")
    return [*shell, "-c", f"{_STRICT}{command}" if is_strict else command]


def _has_branch_for(script: str, word: str) -> bool:
    """Whether a shell script has a branch for this word, in a `case` or a comparison."""
    quoted = rf"""["']?{re.escape(word)}["']?"""
    return bool(re.search(rf"(^|\bin|;;|\|)\s*{quoted}\s*[|)]|\s==?\s+{quoted}\s+\]", script, re.MULTILINE))


def _require_proof(entrypoint: list[str], cmd: list[str], words: list[str], shell: list[str], *, ends: bool) -> Start:
    """Pass the ENTRYPOINT a file that records that it was run, and then runs the command.

    An ENTRYPOINT that is the web server would serve instead: a migration would never end, and a worker would look
    healthy.  A script also exits with 0 if no branch of its `case` matches, or if another line follows "$@".
    Reading the script can't rule that out, so the outcome is checked.
    """
    file = f"/tmp/.flightmode-{os.urandom(8).hex()}"
    template = _RECORD_STATUS if ends else _RECORD_START
    with open(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as script:
        script.write(os.fsencode(template.format(command=shlex.join(words), file=file)))
    complaint = (
        f'flightmode: the image\'s ENTRYPOINT has not started {words[0]!r}. A script must end with exec "$@". '
        f"If the ENTRYPOINT is the web server, write entrypoint = [] into [app.image], and "
        f"command = {json.dumps(shlex.join([*entrypoint, *cmd]))} into [app]."
    )
    through_entrypoint = [*entrypoint, *shell, file]
    if ends:
        read_status = _READ_STATUS.format(file=file, complaint=shlex.quote(complaint))
        through_entrypoint = [*shell, "-c", read_status, "flightmode", *through_entrypoint]
    return Start(through_entrypoint, f"{file}.started", complaint, ends)


def _apply_entrypoint(entrypoint: list[str], cmd: list[str], words: list[str], path: str, *, ends: bool) -> Start:
    """Return how to run a command in place of the image's CMD."""
    if _ends_in_shell(entrypoint):
        return Start([*entrypoint, f"exec {shlex.join(words)}"])
    if words[: len(entrypoint)] == entrypoint:
        return Start(words)
    script = _read_entrypoint_script(entrypoint, path)
    if script is not None and not _READS_ARGUMENTS.search(script):
        print("flightmode: the image's ENTRYPOINT is skipped, because it ignores its arguments.", file=sys.stderr)
        return Start(words)
    if _ends_in_shell(entrypoint[:-1]) and not re.search(r"\$\{?0", entrypoint[-1]):
        # `sh -c` takes the next word as $0, so "$@" would lack the command's program.
        entrypoint = [*entrypoint, "sh"]
    is_expected = _is_like_cmd(words[0], cmd, path) if script is None else _has_branch_for(script, words[0])
    if is_expected:
        return Start([*entrypoint, *words])
    if shell := _find_shell(path):
        return _require_proof(entrypoint, cmd, words, shell, ends=ends)
    if shutil.which(words[0], path=path) is None:
        written_out = shlex.join([*entrypoint, words[0]])
        _fail(f"{NO_PROGRAM} {words[0]!r} on its PATH. If that is meant for the ENTRYPOINT, write: {written_out}")
    print("flightmode: the image's ENTRYPOINT is skipped, because it may be the web server.", file=sys.stderr)
    return Start(words)


def _is_like_cmd(word: str, cmd: list[str], path: str) -> bool:
    """Whether this word and the first of CMD are both programs, or both subcommands like `serve` and `migrate`."""
    if not cmd or cmd[0].startswith("-"):
        return False
    return (shutil.which(word, path=path) is None) == (shutil.which(cmd[0], path=path) is None)


def plan_start(mode: str, asked: list[str], image: dict[str, Any], variables: dict[str, str]) -> Start:
    """Return what to execute.  Call it after `change_root`.

    The mode says what `asked` holds:

        words              a program and its arguments
        command, migrate   one shell command
        build              one shell command, which runs without ENTRYPOINT
        python             the arguments for the image's Python
    """
    path = variables["PATH"]
    entrypoint = list(image.get("entrypoint", ()))
    if entrypoint == [""]:
        # To Docker, this means no ENTRYPOINT.
        entrypoint = []
    if mode == "command" and asked == [_IMAGE_COMMAND]:
        return Start([*entrypoint, *image.get("cmd", ())])
    if mode == "python":
        return Start(["python" if shutil.which("python", path=path) else "python3", *asked])
    words = asked if mode == "words" else _split_command(asked[0], variables, is_strict=mode != "command")
    if mode == "build" or not entrypoint or not words:
        return Start(words)
    # A web server and a worker run until they are stopped.  Other commands are judged by their exit status.
    ends = mode != "command" or "FLIGHTMODE_JOB" in variables
    return _apply_entrypoint(entrypoint, list(image.get("cmd", ())), words, path, ends=ends)


def _start_watcher(start: Start) -> None:
    """Leave a process behind that exists until the ENTRYPOINT has started the command, or has ended.

    It is forked twice, so that the command does not find it among its children.
    """
    main_pid = os.getpid()
    main_process = os.pidfd_open(main_pid)
    if child := os.fork():
        if os.waitpid(child, 0)[1] != 0:
            _fail("the process that watches the image's ENTRYPOINT can't be started")
        return
    status = 1
    try:
        with open("/proc/self/comm", "wb") as name:
            name.write(WATCHER_NAME.encode())
        if os.fork() == 0:
            _await_proof(start, main_pid, main_process)
        status = 0
    finally:
        os._exit(status)


def _kill_with_descendants(main_pid: int) -> None:
    """A process group would not do: an init starts its own, and a staging job does not lead one."""
    children = dict[int, list[int]]()
    for name in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError), open(f"/proc/{name}/stat", "rb") as stat:
            parent_pid = int(stat.read().rpartition(b")")[2].split()[1])
            children.setdefault(parent_pid, []).append(int(name))
    family = [main_pid]
    for pid in family:
        family.extend(children.get(pid, ()))
    # The main process is last, because a job's supervisor then kills this one.  Stopped, it can't end by itself.
    os.kill(main_pid, signal.SIGSTOP)
    for pid in (*family[1:], main_pid):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def _await_proof(start: Start, main_pid: int, main_process: int) -> None:
    """Wait for the proof.  End a command that gives none, unless the health check does that."""
    deadline_s = time.monotonic() + (ENTRYPOINT_S if start.is_meant_to_end else _COMPLAIN_S)
    while not os.path.exists(start.proof):
        has_ended = bool(select.select([main_process], [], [], 0.05)[0])
        if has_ended and (start.is_meant_to_end or os.path.exists(start.proof)):
            return
        if has_ended or time.monotonic() > deadline_s:
            print(start.complaint, file=sys.stderr, flush=True)
            deadline_s = float("inf")
            if start.is_meant_to_end:
                _kill_with_descendants(main_pid)
        if has_ended:
            return


def execute(start: Start, variables: dict[str, str]) -> NoReturn:
    """Replace this process with the command."""
    words = start.words or [""]
    program = words[0] if "/" in words[0] else shutil.which(words[0], path=variables["PATH"])
    if not program:
        _fail(f"{NO_PROGRAM} {words[0]!r} on its PATH")
    if start.proof:
        _start_watcher(start)
    for ignored_by_python in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(ignored_by_python, signal.SIG_DFL)
    try:
        os.execve(program, words, variables)
    except OSError as failure:
        _fail(f"{program} in the image can't be executed: {failure.strerror}")


def relay_output() -> None:
    """Send the output through a pipe, if the command could not open /dev/stdout otherwise.

    Many images log by opening /dev/stdout or /dev/stderr.  That fails for the journal, which is a socket, and for a
    deploy's log, which belongs to root.  One pipe is enough, because a unit has one log for both streams.
    """
    try:
        os.close(os.open("/proc/self/fd/1", os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY))
    except OSError:
        streams = [stream for stream in (1, 2) if os.path.sameopenfile(1, stream)]
        reading, writing = os.pipe()
        subprocess.run(["/bin/sh", "-c", _RELAY], stdin=reading, cwd="/", env={}, check=True)
        for stream in streams:
            os.dup2(writing, stream)
        os.close(reading)
        os.close(writing)


def change_root(rootfs: str) -> None:
    """Make the image this process's root.  Raises OSError."""
    libc = ctypes.CDLL(None, use_errno=True)
    user = os.getuid()
    group = os.getgid()
    # This is `AppInstance.home`.  The user's entry in /etc/passwd names another directory.
    home = f"/var/lib/{pwd.getpwuid(user).pw_name}"
    if libc.unshare(_NEW_USER_AND_MOUNT_NAMESPACES) != 0:
        cause = os.strerror(ctypes.get_errno())
        raise OSError(f"a user namespace is refused ({cause}): see `sysctl user.max_user_namespaces`")
    for name, text in (("setgroups", "deny"), ("uid_map", f"{user} {user} 1"), ("gid_map", f"{group} {group} 1")):
        with open(f"/proc/self/{name}", "w") as file:
            file.write(text)
    for path in filter(os.path.exists, (*SHARED_DIRECTORIES, *SHARED_FILES, home)):
        if libc.mount(path.encode(), (rootfs + path).encode(), None, ctypes.c_ulong(_RECURSIVE_BIND), None) != 0:
            raise OSError(f"{path} can't be mounted: {os.strerror(ctypes.get_errno())}")
    # Forbid imports: after the chroot they would load the image's code, while this process still has capabilities.
    sys.meta_path.clear()
    os.chroot(rootfs)


def _fail(text: str) -> NoReturn:
    print(f"flightmode: {text}", file=sys.stderr)
    sys.exit(_CANNOT_RUN)


def main() -> None:
    mode, *asked = sys.argv[1:]
    release = os.getcwd()
    with open(f"../../images/{os.path.basename(release)}", "rb") as file:
        image = json.load(file)
    variables = merge_environment(image, dict(os.environ))
    if mode in ("command", "migrate", "build"):
        relay_output()
    try:
        change_root(f"{release}/{ROOTFS}")
        os.chdir("/")
        os.chdir(variables["PWD"])
    except OSError as failure:
        _fail(f"the image can't be entered: {failure}")
    if user_base := find_python_user_base(image):
        variables.setdefault("PYTHONUSERBASE", user_base)
    execute(plan_start(mode, asked, image, variables), variables)


if __name__ == "__main__":
    main()
