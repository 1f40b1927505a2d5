"""Keeps the last plan that HAProxy has accepted, with its files and its haproxy.cfg."""

import asyncio
import os
import re
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

from flightmode import process
from flightmode.errors import EntryFilesUnusable, HaproxyRefuses, RecordUnreadable
from flightmode.model.web.haproxy import HaproxyPlan
from flightmode.parts.entry.haproxy.rules.config import render_haproxy_config
from flightmode.pki.private_files import make_private_directory, write_private
from flightmode.process import durable_write
from flightmode.process.file_lock import try_lock_file
from flightmode.shell_template import sh
from flightmode.store import codec

PROGRAM: Final = "/usr/sbin/haproxy"
_CHECK_WITHIN_S: Final = 30.0
_ALERT: Final = re.compile(r"^\[ALERT\][^:]*: (?:config : )?(.*)", re.MULTILINE)


class EntryStateDir:
    """The state directory.  Its methods raise OSError."""

    def __init__(self, path: Path, program: str = PROGRAM) -> None:
        self._path = path
        self._program = program
        self.config: Final = path / "haproxy.cfg"
        self._plan = path / "plan.json"
        self._problem = path / "problem"

    @asynccontextmanager
    async def hold_lock(self) -> AsyncIterator[None]:
        """Keep the controller and `--prepare` from writing at the same time."""
        make_private_directory(self._path)
        handle = os.open(self._path, os.O_RDONLY)
        try:
            while not try_lock_file(handle):  # noqa: ASYNC110 - another process holds it
                await asyncio.sleep(0.05)
            yield
        finally:
            os.close(handle)

    def load_plan(self) -> HaproxyPlan | None:
        """Return the stored plan, if there is one.  Raises EntryFilesUnusable."""
        try:
            return codec.load(HaproxyPlan, self._plan.read_bytes())
        except FileNotFoundError:
            return None
        except RecordUnreadable:
            hint = sh(t"sudo rm {self._plan}")
            raise EntryFilesUnusable(f"{self._plan} is damaged", hint=hint) from None

    def read_file(self, name: str) -> bytes:
        """Return the content of one of a plan's files."""
        return (self._path / name).read_bytes()

    def has_file(self, name: str) -> bool:
        """Whether one of a plan's files is there, and undamaged.  Each is a text, and none is empty."""
        content = self.read_file(name) if (self._path / name).is_file() else b""
        return bool(content) and b"\0" not in content

    def is_config_current(self, plan: HaproxyPlan) -> bool:
        """Whether haproxy.cfg is what this release renders from the plan, and has its files."""
        is_complete = self.config.exists() and all(map(self.has_file, plan.referenced_files))
        return is_complete and self.config.read_bytes() == render_haproxy_config(plan).encode()

    async def validate_and_store(self, plan: HaproxyPlan, files: Mapping[str, bytes]) -> None:
        """Store the plan with its new files, if `haproxy -c` accepts it.  Raises HaproxyRefuses."""
        for name, content in files.items():
            if not self.has_file(name):
                write_private(self._path / name, content)
        if not self.is_config_current(plan):
            candidate = self._path / "candidate.cfg"
            write_private(candidate, render_haproxy_config(plan))
            await _check_with_haproxy(candidate, self._program)
            # The plan comes first.  After a crash in between, it is rendered again.
            write_private(self._plan, codec.dump(plan))
            durable_write.rename(candidate, self.config)
        else:
            write_private(self._plan, codec.dump(plan))

    async def validate_config(self) -> None:
        """Validate haproxy.cfg as it is.  Raises HaproxyRefuses."""
        await _check_with_haproxy(self.config, self._program)

    def prune_old_files(self, plan: HaproxyPlan) -> None:
        """Delete the files of earlier and of refused plans.  Some hold private keys."""
        for path in self._path.glob(f"*-{'[0-9a-f]' * 16}"):
            if path.name not in plan.referenced_files:
                path.unlink()

    def read_problem(self) -> str:
        """Return the controller's last problem."""
        return self._problem.read_text() if self._problem.exists() else ""

    def write_problem(self, problem: str) -> None:
        """Leave the controller's problem for `--check`."""
        if problem != self.read_problem():
            write_private(self._problem, problem)


async def _check_with_haproxy(path: Path, program: str = PROGRAM) -> None:
    """Run `haproxy -c`, which also loads the certificates and the page.  Raises HaproxyRefuses."""
    try:
        ended = await process.run_program((program, "-c", "-f", str(path)), {}, within_s=_CHECK_WITHIN_S)
    except TimeoutError:
        raise HaproxyRefuses(f"`haproxy -c` did not end within {_CHECK_WITHIN_S:g} s") from None
    except OSError as wrong:
        text = f"{program} can't be started: {wrong.strerror}"
        raise HaproxyRefuses(text, hint="sudo apt-get install haproxy") from None
    if ended.status != 0:
        alerts = _ALERT.findall(ended.complaint) or [f"`haproxy -c` exits with {ended.status}"]
        raise HaproxyRefuses(f"HAProxy refuses it: {alerts[0].strip()}")
