"""When a proxy starts its successor, the successor runs the release that is installed then."""

import json
import os
import subprocess
import sys
from pathlib import Path

from flightmode.daemon.proxy_process.proxy_takeover import installed_version_argv
from tests.wait import WAIT_S

_TELLS = "import json, sys\nprint(json.dumps([sys.orig_argv, sys.argv[0]]))\n"


def install(home: Path, release: str) -> Path:
    """Install a fake release as `provision` does, and return the path of its program.

    Each release has its own Python, which the program's first line names.  `current` links to the
    release that was installed last.
    """
    programs = home / release / "bin"
    programs.mkdir(parents=True)
    (programs / "python3").symlink_to(os.path.realpath(sys.executable))
    (programs / "flightmode").write_text(f"#!{programs}/python3\n{_TELLS}")
    (programs / "flightmode").chmod(0o755)
    (home / "next").symlink_to(home / release)
    (home / "next").rename(home / "current")
    return home / "current" / "bin" / "flightmode"


def started(command: list[str]) -> tuple[list[str], str]:
    """Run the command, and return its `sys.orig_argv` and its `sys.argv[0]`."""
    ran = subprocess.run(command, capture_output=True, text=True, check=True, timeout=WAIT_S)
    argv, program = json.loads(ran.stdout)
    return argv, program


def test_after_an_upgrade_the_next_proxy_is_of_the_new_release(tmp_path: Path) -> None:
    program = install(tmp_path, "old")
    argv, name = started([str(program), "proxy"])
    assert argv == [f"{tmp_path}/old/bin/python3", str(program), "proxy"]
    install(tmp_path, "new")
    again, _ = started(installed_version_argv(argv, name))
    assert again == [f"{tmp_path}/new/bin/python3", str(program), "proxy"]


def test_what_was_started_as_a_module_is_started_so_again() -> None:
    argv = [sys.executable, "-m", "flightmode.cli.main", "proxy"]
    assert installed_version_argv(argv, "/checkout/flightmode/cli/main.py") == argv
