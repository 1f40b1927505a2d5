"""A machine in a directory.  A real shell runs the commands of a deploy, with their paths moved."""

import asyncio
import os
import subprocess
from pathlib import Path

from flightmode.model.app.app_paths import DIRECTORY, PRODUCTION, ROOT, USER
from flightmode.model.app.app_report import RUNTIME
from flightmode.model.hosts.host_process_releases import RELEASE_PYTHON
from flightmode.provision.desired.desired_state import UNITS
from flightmode.remote.port import RemoteCommandResult

NOBODY = 65534
UID, GID = (NOBODY, NOBODY) if os.geteuid() == 0 else (os.geteuid(), os.getegid())


class Scratch:
    """A `RemoteHost`.  Programs in `bin/` stand in for those of systemd."""

    def __init__(self, home: Path, port: int = 8000) -> None:
        self.home = home
        self.root = home / "app"
        self.port = port
        for directory in ("bin", "etc", "units"):
            (home / directory).mkdir(parents=True)
        self.environment = {"PATH": f"{home}/bin:/usr/bin:/bin", "MACHINE": str(home)}

    def program(self, name: str, text: str) -> None:
        (self.home / name).write_text(text)
        (self.home / name).chmod(0o755)

    def moved(self, command: str) -> str:
        for old, new in (
            (ROOT, self.root),
            (PRODUCTION.image_store_dir, self.home / "store"),
            (PRODUCTION.deploy_dir, self.home / "run"),
            (DIRECTORY, self.home / "etc"),
            (f"/run/{RUNTIME}", self.home / "workers"),
            (UNITS, self.home / "units"),
            (f"{RELEASE_PYTHON} -I -m flightmode.daemon.migration_guard", self.home / "bin/guard"),
            (f"-o {USER} -g {USER}", f"-o {UID} -g {GID}"),
            (f"root:{USER}", f"{os.geteuid()}:{GID}"),
            (f"chgrp {USER}", f"chgrp {GID}"),
            ('"port": 8000', f'"port": {self.port}'),
        ):
            command = command.replace(old, str(new))
        return command

    def sh(self, command: str, stdin: bytes = b"") -> RemoteCommandResult:
        words = ["sh", "-c", self.moved(command)]
        result = subprocess.run(words, input=stdin, capture_output=True, env=self.environment, cwd="/", check=False)
        return RemoteCommandResult(result.returncode, result.stdout.decode(), result.stderr.decode())

    async def run(self, command: str, *, stdin: bytes | None = None, within_s: float = 0) -> RemoteCommandResult:
        return await asyncio.to_thread(self.sh, command, stdin or b"")

    async def put(self, path: str, content: bytes, *, mode: int, owner: str) -> None:
        raise AssertionError(path)

    async def close(self) -> None: ...
