"""Starts the sites of `overload.py`: real entries and applications, each site on its own loopback addresses."""

import asyncio
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field, replace
from enum import StrEnum
from pathlib import Path
from typing import Final

import aiohttp

from bench.harness.other_checkout import ROOT
from bench.web.overload_cases import Case
from chaos.entries import Entries, Entry, loopback_site, real_entries
from flightmode.model.web import scheduler
from flightmode.model.web.entry import EntrySite

LANES_COMMIT: Final = "ce759504"
_NODE_DRIVER: Final = ROOT / ".flightmode" / "node" / "usr"
_WITHIN_S: Final = 120.0
_REPORT_S: Final = 2.0
_used_addresses: set[str] = set()


class Side(StrEnum):
    SCHEDULER = "scheduler"
    """This checkout."""
    LANES = "lanes"
    """LANES_COMMIT, with its protection on."""
    OFF = "off"
    """This checkout, with `entry.overload_protection = false`."""


@dataclass(frozen=True, slots=True)
class Trial:
    case: Case
    side: Side


@dataclass(frozen=True, slots=True)
class Programs:
    """Where a site finds what this checkout lacks."""

    lanes: Path
    """The code of LANES_COMMIT."""
    packages: Path
    """FastAPI and python-socketio."""


@dataclass(slots=True)
class Site:
    """The entries and applications of one trial."""

    trial: Trial
    entries: Entries
    _environment: dict[str, str]
    _applications: dict[str, subprocess.Popen[bytes]] = field(default_factory=dict)

    @property
    def front(self) -> Entry:
        """The entry to which the clients connect."""
        return next(iter(self.entries))

    def start(self) -> None:
        for entry in self.entries:
            self.start_application(entry)
        for entry in self.entries:
            entry.start()

    def start_application(self, entry: Entry) -> None:
        """Start a machine's application, and wait until it answers."""
        server = self.trial.case.server
        home = entry.app_root
        home.mkdir(exist_ok=True)
        (home / "gunicorn.conf.py").write_text(server.gunicorn_conf)
        place = {"HOME": str(home), "HOST": entry.address, "PORT": str(self.entries.site.port)}
        log = entry.log.with_name("application.log")
        with log.open("ab") as output:
            application = subprocess.Popen(
                ["sh", "-c", f"exec {server.command}"],
                cwd=home,
                env=self._environment | place,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        self._applications[entry.name] = application
        ends_s = time.monotonic() + _WITHIN_S
        while not _is_healthy(entry.address, self.entries.site.port):
            if application.poll() is not None or time.monotonic() > ends_s:
                raise RuntimeError(f"{server.command} did not start:\n{log.read_text()}")
            time.sleep(0.1)

    def stop_application(self, entry: Entry) -> None:
        """Let a machine's application finish its requests, as a deploy does."""
        self._applications[entry.name].terminate()
        self._applications[entry.name].wait(_WITHIN_S)
        del self._applications[entry.name]

    def kill_applications(self) -> None:
        for application in self._applications.values():
            with suppress(ProcessLookupError):
                os.killpg(application.pid, signal.SIGKILL)
            application.wait()

    async def read_limit(self) -> str:
        """Return the limit that the front's scheduler has learnt, or why there is none.  Other sides have ""."""
        if self.trial.side is not Side.SCHEDULER:
            return ""
        connector = aiohttp.UnixConnector(f"{self.front.settings.run_dir}/{scheduler.SOCKET}")
        try:
            async with (
                asyncio.timeout(_REPORT_S),
                aiohttp.ClientSession(connector=connector, raise_for_status=True) as session,
                session.get("http://scheduler/", headers={scheduler.HEADER: "report"}) as response,
            ):
                report = await response.json(content_type=None)
        except (TimeoutError, aiohttp.ClientError) as error:
            return f"UNKNOWN ({type(error).__name__})"
        return str(report["limit"]) if report["requests"] else "UNUSED (no request has passed the scheduler)"


type OpenEntries = Callable[[Path, EntrySite], AbstractContextManager[Entries]]


def open_lone_entries(room: Path, site: EntrySite) -> AbstractContextManager[Entries]:
    """Prepare entries that report to no node."""
    return real_entries(room, site, start=False)


@contextmanager
def prepare_site(
    room: Path, trial: Trial, programs: Programs, database: Mapping[str, str], open_entries: OpenEntries
) -> Iterator[Site]:
    """The caller starts the site.  All its processes end with the block.  `database` has libpq's variables."""
    server = trial.case.server
    site = replace(
        _draw_unused_site(trial.case.machines),
        has_scheduler=trial.side is Side.SCHEDULER,
        app_threads=server.declared_threads if trial.side is Side.LANES else 0,
    )
    environment = os.environ | {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONPATH": f"{ROOT}:{programs.packages}",
        "NODE_PATH": f"/usr/share/nodejs:{_NODE_DRIVER}/share/nodejs:{_NODE_DRIVER}/lib/nodejs",
        "BENCH": str(Path(__file__).resolve().parent),
        "SHOP_POOL": str(server.slots),
        **database,
    }
    with open_entries(room, site) as entries:
        if trial.side is Side.LANES:
            for entry in entries:
                entry.prefix = ["env", f"--chdir={programs.lanes}", f"PYTHONPATH={programs.lanes}"]
        prepared = Site(trial, entries, environment)
        try:
            yield prepared
        finally:
            prepared.kill_applications()


def unpack_lanes(directory: Path) -> None:
    """Unpack the package of LANES_COMMIT.  Its entry needs no compiled part of its own."""
    command = ["git", "archive", LANES_COMMIT, "flightmode"]
    archive = subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE)
    directory.mkdir()
    subprocess.run(["tar", "-x"], cwd=directory, input=archive.stdout, check=True)
    for native in (ROOT / "flightmode").glob("_native*.so"):
        shutil.copy(native, directory / "flightmode")


def _draw_unused_site(machines: int) -> EntrySite:
    """The addresses are random, and among hundreds of sites two would now and then get the same."""
    while True:
        site = loopback_site(machines)
        if site.machines[0].host not in _used_addresses:
            _used_addresses.add(site.machines[0].host)
            return site


def _is_healthy(address: str, port: int) -> bool:
    try:
        with socket.create_connection((address, port), timeout=_WITHIN_S) as connection:
            connection.sendall(b"GET /health HTTP/1.0\r\n\r\n")
            return b" 200 " in connection.recv(100)
    except ConnectionError:
        return False
