"""A new user's laptop: no Rust, Flightmode from a release's wheels, and a key with a passphrase in an agent."""

import platform
import shlex
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from flightmode.provision.release.binaries_and_platforms import PROGRAMS
from flightmode.provision.release.published_wheel import name_wheel
from flightmode.provision.release.wheel_format import EXTENSION_IN_WHEEL, pack_wheel, unpack_wheel
from hosts.installation import CHECKOUT
from hosts.python_mirror import mirror_variables
from tests.operator_machine import repository, without_cargo
from tests.wait import until_blocking

_PASSPHRASE = "correct horse"


@dataclass(frozen=True)
class NewLaptop:
    """All its files are in `home`."""

    home: Path
    environment: dict[str, str]

    @property
    def key(self) -> Path:
        return self.home / "id_ed25519"

    @property
    def program(self) -> tuple[str, ...]:
        return (str(self.home / "bin/flightmode"),)

    def run(self, *argv: str) -> None:
        subprocess.run(argv, cwd=self.home, env=self.environment, stdin=subprocess.DEVNULL, check=True, timeout=900)

    def write_ssh_config(self, text: str) -> None:
        """Write what stands for ~/.ssh/config.  Its last lines keep ssh out of the real ~/.ssh."""
        own = f"Host *\n  IdentityFile {self.key}\n  UserKnownHostsFile {self.home}/known_hosts\n"
        (self.home / "ssh_config").write_text(text + own)


def install_laptop(home: Path) -> NewLaptop:
    """Install the pure wheel, which has a compiled one beside it.  Flightmode gets none of the tests' settings."""
    kept = {name: value for name, value in without_cargo(home).items() if not name.startswith(("FLIGHTMODE", "SSH"))}
    laptop = NewLaptop(
        home, {**kept, **mirror_variables(), "FLIGHTMODE_WRAP": "0", "SSH_AUTH_SOCK": str(home / "agent")}
    )
    repository(home / "git")
    laptop.run(sys.executable, "-m", "pip", "wheel", "-q", "--no-deps", "--no-build-isolation", "-w", "dist", "./git")
    shutil.rmtree(home / "git")
    (pure,) = home.glob("dist/*-py3-none-any.whl")
    pack_compiled_wheel(pure)
    uv = ("env", f"UV_TOOL_DIR={home}/tools", f"UV_TOOL_BIN_DIR={home}/bin", sys.executable, "-m", "uv")
    laptop.run(*uv, "tool", "install", "-q", f"--python={sys.executable}", str(pure))
    # ssh finds its settings through /etc/passwd, whatever HOME says.
    ssh = Path(kept["PATH"], "ssh")
    _write_script(ssh, f'exec {ssh.readlink()} -F {shlex.quote(str(home / "ssh_config"))} "$@"')
    laptop.write_ssh_config("")
    laptop.run("ssh-keygen", "-q", "-t", "ed25519", "-N", _PASSPHRASE, "-f", str(laptop.key))
    return laptop


@contextmanager
def unlocked_key(laptop: NewLaptop) -> Iterator[None]:
    """Run the laptop's own agent, with the key in it."""
    socket, asks = Path(laptop.environment["SSH_AUTH_SOCK"]), laptop.home / "askpass"
    _write_script(asks, f"echo {_PASSPHRASE}")
    with subprocess.Popen(["ssh-agent", "-D", "-a", str(socket)], stdout=subprocess.DEVNULL) as agent:
        try:
            until_blocking(socket.exists, "the agent listens")
            laptop.run("env", f"SSH_ASKPASS={asks}", "SSH_ASKPASS_REQUIRE=force", "ssh-add", "-q", str(laptop.key))
            yield
        finally:
            agent.terminate()


def pack_compiled_wheel(pure: Path) -> None:
    """Write a manylinux wheel beside the pure one, with the checkout's binaries.  A real build takes minutes."""
    version, files = pure.name.split("-")[1], dict(unpack_wheel(pure.read_bytes()))
    files[EXTENSION_IN_WHEEL] = next(CHECKOUT.glob("flightmode/_native*.so")).read_bytes()
    for name in PROGRAMS:
        files[f"flightmode-{version}.data/scripts/{name}"] = Path(sysconfig.get_path("scripts"), name).read_bytes()
    pure.with_name(name_wheel(version, platform.machine())).write_bytes(pack_wheel(version, files))


def _write_script(path: Path, line: str) -> None:
    # It may be a link to the real program.
    path.unlink(missing_ok=True)
    path.write_text(f"#!/bin/sh\n{line}\n")
    path.chmod(0o755)
