"""Gives the proxy its settings, and keeps the parser of flightmode.toml out of its process.

The parser and the command line would take a quarter of its memory.  So `flightmode proxy` replaces
itself after it has read the file, and a short-lived child reads the file for each reload.
"""

import os
import pickle
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final, NoReturn

from flightmode.errors import ProxySettingsWrong
from flightmode.process.python_module import module_argv
from flightmode.proxy.rust_proxy_settings import ProxyPaths

if TYPE_CHECKING:
    from flightmode.config import Config

BEGINS: Final = b"\0flightmode.toml as read by "
"""Begins the child's answer.  The environment's `sitecustomize` may print something before it."""
_READS_WITHIN_S: Final = 120.0


@dataclass(frozen=True, slots=True)
class ProxyLaunch:
    """What `flightmode proxy` passes to the process that it becomes."""

    config: "Config"
    """As plain objects (`config/plain_objects.py`)."""
    toml: Path
    places: ProxyPaths
    debug: bool
    take_over: bool
    argv: list[str]
    orig_argv: list[str]
    """The command's `sys.argv` and `sys.orig_argv`.  A successor is started in the same way."""
    version: str


def exec_proxy(launch: ProxyLaunch) -> NoReturn:
    """Become the proxy.  The pid and the sockets from systemd stay."""
    # No close-on-exec flag, because the next program reads it.
    passed = os.memfd_create("flightmode.toml", 0)
    with open(passed, "wb", closefd=False) as file:
        pickle.dump(launch, file)
    os.lseek(passed, 0, os.SEEK_SET)
    # `provision` and the operator's `pgrep` know a proxy by the words of its command.
    os.execv(sys.executable, [*module_argv("flightmode.cli.proxy", launch.orig_argv), str(passed), *launch.argv])


def load_launch(passed: str) -> ProxyLaunch:
    """Return what `exec_proxy` has passed on."""
    with open(int(passed), "rb") as file:
        launch: ProxyLaunch = pickle.load(file)
    return launch


def read_config_in_child(launch: ProxyLaunch) -> "Config":
    """Read flightmode.toml again.  It blocks for a moment.  Raises ProxySettingsWrong, OSError."""
    argv = module_argv("flightmode.daemon.proxy_config_reader", launch.orig_argv)
    argv += [str(launch.toml), str(launch.places.run_dir)]
    try:
        done = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, timeout=_READS_WITHIN_S)
    except subprocess.TimeoutExpired:
        raise ProxySettingsWrong(f"{launch.toml} was not read within {_READS_WITHIN_S:g} s") from None
    if done.returncode != 0:
        why = done.stderr.decode(errors="replace").strip()
        raise ProxySettingsWrong(why or f"the reader of {launch.toml} ended with status {done.returncode}")
    version, _, pickled = done.stdout.rpartition(BEGINS)[2].partition(b"\n")
    # pip may have replaced the package under this process, and another version has other keys.
    if version != launch.version.encode():
        raise ProxySettingsWrong("another version of Flightmode is installed now: send SIGUSR2 to start it")
    config: Config = pickle.loads(pickled)
    return config
