"""An operator's machine as tests can imitate it: without cargo, and without what only Linux has."""

import os
import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[1]

NOT_LINUX = '''"""Removes what a Mac lacks, for Flightmode's own code."""
import os, signal, socket, sys, time

for module, names in (
    (time, "CLOCK_BOOTTIME"),
    (os, "pidfd_open memfd_create eventfd pipe2 fdatasync posix_fadvise posix_fallocate O_PATH"),
    (os, "O_TMPFILE O_DIRECT sched_getaffinity sched_setaffinity getxattr setxattr getresuid"),
    (signal, "pidfd_send_signal SIGRTMIN SIGPWR sigtimedwait"),
    (socket, "SO_PEERCRED TCP_USER_TIMEOUT TCP_KEEPIDLE TCP_CORK"),
):
    for name in names.split():
        vars(module).pop(name, None)


def refuse_linux(event, arguments):
    if event not in ("open", "os.listdir", "os.scandir", "subprocess.Popen"):
        return
    frame, name = sys._getframe().f_back, str(arguments[0])
    # Libraries have their own code for a Mac.  The standard library acts for its caller.
    while frame and frame.f_globals.get("__name__", "").split(".")[0] in sys.stdlib_module_names:
        frame = frame.f_back
    if frame and frame.f_globals.get("__name__", "").startswith("flightmode"):
        present = (sys.executable, "git", "/bin/sh", "ssh", "ssh-add", "ssh-keygen")
        runs = event == "subprocess.Popen" and name not in present
        if runs or name.startswith(("/proc", "/sys")):
            os.write(2, f"not on a Mac: {event} {name}".encode())
            os._exit(99)


sys.addaudithook(refuse_linux)
'''


def without_cargo(scratch: Path) -> dict[str, str]:
    """Return an environment whose PATH has every program of ours, except Rust's and Flightmode."""
    programs = scratch / "programs"
    programs.mkdir()
    for directory in (str(ROOT / "tests" / "ssh_wrapper"), "/usr/local/bin", "/usr/bin"):
        for each in Path(directory).iterdir():
            link = programs / each.name
            if not each.name.startswith(("cargo", "rust", "flightmode")) and not link.is_symlink():
                link.symlink_to(each)
    assert shutil.which("cargo", path=programs) is None
    unset = ("PYTHONPATH", "CARGO", "RUSTC", "FLIGHTMODE_RUST", "FLIGHTMODE_WHEEL")
    kept = {name: value for name, value in os.environ.items() if name not in unset}
    return {**kept, "PATH": str(programs), "XDG_CACHE_HOME": str(scratch / "cache")}


def without_linux(site_packages: Path) -> None:
    """Make each Python that has this directory on its path lack what only Linux has."""
    (site_packages / "sitecustomize.py").write_text(NOT_LINUX)


def git(directory: Path, *words: str) -> str:
    """Run git without the user's settings, at a fixed time: 2026-01-02 03:04 UTC."""
    who = {"NAME": "Test", "EMAIL": "test@example.org", "DATE": "2026-01-02T04:04:05+01:00"}
    told = {f"GIT_{role}_{key}": who[key] for role in ("AUTHOR", "COMMITTER") for key in who}
    environment = {**told, "PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}
    argv = ["git", "-C", str(directory), *words]
    return subprocess.run(argv, env=environment, check=True, capture_output=True, text=True).stdout


def repository(directory: Path) -> str:
    """Commit the checkout's files, edited or not, to a new repository.  Return the commit."""
    argv = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    listed = subprocess.run(argv, cwd=ROOT, check=True, capture_output=True, text=True).stdout
    for name in filter(None, listed.split("\0")):
        if (ROOT / name).exists() and not name.startswith("tests/"):
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, directory / name, follow_symlinks=False)
    git(directory, "init", "--quiet")
    git(directory, "add", "--all")
    git(directory, "commit", "--quiet", "--message", "all")
    return git(directory, "rev-parse", "HEAD").strip()
