"""The setup that `test_prepare.py` shares with other tests."""

import asyncio
import os
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

import pytest

from flightmode.provision.desired.desired_state import HostRole
from flightmode.provision.release import rust_toolchain
from flightmode.provision.release.compile_on_host import BUILDS, JOB_MB, LOOK
from flightmode.provision.release.prepare import Say, prepare_release_wheels
from flightmode.provision.release.wheels import FlightmodeRelease
from flightmode.remote.port import RemoteCommandResult
from hosts.file_server import serve_directory
from hosts.rust_mirror import pack_cargo_script
from tests.unit.provision.release.parts import binaries

PROGRAMS = {
    "apt-get": 'echo "$*" >> "$HERE/apt"',
    "dpkg": "true",
    "fallocate": "true",
    "mkswap": "true",
    "swapoff": "true",
    "swapon": 'stat -c %a "$1" >> "$HERE/swap"; [ ! -e "$HERE/container" ]',
    "systemctl": '[ -e "$HERE/active" ] && echo deactivating',
    "systemd-run": """case "$*" in *--unit=flightmode-swap*) echo "$*" >> "$HERE/swap"; exit ;; esac
touch "$HERE/active"
printf '%s\\n' "$@" > "$HERE/unit"
while [ "$1" != /bin/sh ]; do shift; done
(sh "$2" >>log 2>&1; sed -n 's/^--property=ExecStopPost=//p' "$HERE/unit" | sh; rm "$HERE/active") \\
    </dev/null >/dev/null 2>&1 &""",
    "cargo": """[ "$1" != --version ] || exec cat "$HERE/version"
echo "$*" >> "$HERE/cargo"
echo "$MALLOC_CONF" > "$HERE/malloc"
cat Cargo.toml >/dev/null || exit 1
printf '    Building [===>    ] 7/120: ring\\r'
timeout 60 sh -c 'while [ -e "$HERE/hold" ]; do sleep 0.02; done'
if [ -e "$HERE/error" ]; then cat "$HERE/error" >&2; exit 101; fi
mkdir -p target/release && cp "$HERE"/made/* target/release""",
}


@pytest.fixture(autouse=True)
def poll_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flightmode.provision.release.compile_on_host._POLL_S", 0.05)


@pytest.fixture(autouse=True)
def rust_mirror(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The directory of a mirror, whose cargo runs that of `PROGRAMS`."""
    mirror_dir = tmp_path_factory.mktemp("mirror")
    pack_cargo_script(mirror_dir, '#!/bin/sh\nexec cargo "$@"\n')
    monkeypatch.setattr(rust_toolchain, "PINS", mirror_dir / rust_toolchain.PINS.name)
    with serve_directory(mirror_dir) as url:
        monkeypatch.setenv(rust_toolchain.MIRROR, url)
        yield mirror_dir


class Host:
    """A fake host whose files are in a temporary directory."""

    def __init__(self, here: Path, machine: str = "x86_64", debian: str = "12") -> None:
        self.cluster_dir, self.ran = here, list[str]()
        self.facts = f"version {debian}\nmachine {machine}\ncores 8\ndisk 9000\n"
        self.facts += f"MemAvailable: {2 * JOB_MB + 1}\nSwapFree: 0\n"
        made = binaries(62 if machine == "x86_64" else 183)
        files = {f"bin/{name}": f"#!/bin/sh\n{text}\n".encode() for name, text in PROGRAMS.items()}
        files |= {f"made/{name}": content for name, content in made.outputs.items()}
        for name, content in files.items():
            (here / name).parent.mkdir(parents=True, exist_ok=True)
            (here / name).write_bytes(content)
            (here / name).chmod(0o755)

    def calls(self, program: str) -> list[str]:
        log = self.cluster_dir / program
        return log.read_text().splitlines() if log.exists() else []

    def has_toolchain(self) -> bool:
        return any(self.cluster_dir.glob(f"builds/*/{rust_toolchain.TOOLCHAIN}"))

    async def run(self, command: str, *, stdin: bytes | None = None, within_s: float = 600.0) -> RemoteCommandResult:
        self.ran.append(command)
        if command == LOOK:
            return RemoteCommandResult(0, self.facts, "")
        local = command.replace(BUILDS, f"{self.cluster_dir}/builds").replace("/run/", f"{self.cluster_dir}/")
        for directory in ("/etc/tmpfiles.d", "/sys/fs/cgroup"):
            local = local.replace(directory, f"{self.cluster_dir}/{Path(directory).name}")
        assert "/opt/" not in local
        assert b"rust-lang.org" not in (stdin or b"")
        environment = {"PATH": f"{self.cluster_dir}/bin:{os.environ['PATH']}", "HERE": str(self.cluster_dir)}
        pipe = asyncio.subprocess.PIPE
        shell = await asyncio.create_subprocess_shell(local, pipe, pipe, pipe, env=environment)
        out, err = await shell.communicate(stdin or b"")
        return RemoteCommandResult(await shell.wait(), out.decode(), err.decode())

    async def put(self, path: str, content: bytes, *, mode: int, owner: str) -> None:
        raise AssertionError(f"{path} was written")

    async def close(self) -> None:
        """There is no connection."""


ROLES = {"wit": HostRole.WITNESS, "web": HostRole.APP}
"""Hosts of other names are database nodes."""


def name_roles(names: Iterable[str]) -> dict[str, HostRole]:
    return {name: ROLES.get(name, HostRole.DATABASE) for name in names}


async def prepare_all(release: FlightmodeRelease, hosts: Mapping[str, Host], say: Say) -> None:
    await prepare_release_wheels(release, hosts, name_roles(hosts), hosts, say)
