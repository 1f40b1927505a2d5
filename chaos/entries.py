"""Runs real web entries on 127.0.0.x: HAProxy, nginx, the scheduler and the controller, as the units start them.

    with real_entries(room, 2) as entries:
        first = entries["web1"]   # Its application must listen on (first.address, site.port).

The caller starts the applications and the nodes.
"""

import os
import secrets
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from flightmode.model.web import nginx_paths, scheduler
from flightmode.model.web.entry import EntryMachine, EntrySite
from flightmode.model.web.entry_controller_settings import CERTIFICATE, PAGE, SETTINGS, EntrySettings
from flightmode.parts.entry.haproxy.accepted_config import PROGRAM
from flightmode.parts.entry.haproxy.master_socket import SOCKET
from flightmode.parts.entry.haproxy.rules.nginx_config import render_nginx_config
from flightmode.pki.authority import CertificateAuthority
from flightmode.pki.entry_certificates import issue_entry_certificate
from flightmode.pki.private_files import make_private_directory, write_private
from flightmode.store import codec

DOMAIN: Final = "shop.example.test"
HAPROXY: Final = os.environ.get("FLIGHTMODE_TEST_HAPROXY", PROGRAM)
"""Set the variable to try another version."""
SCHEDULER: Final = os.environ.get("FLIGHTMODE_TEST_SCHEDULER", scheduler.PROGRAM)
"""Set the variable to try another build than the one on the PATH."""
_WITHIN_S: Final = 60.0


class Entry:
    """One machine's entry."""

    def __init__(self, room: Path, settings: EntrySettings) -> None:
        self.settings, self.name, self.address = settings, settings.machine, settings.listen
        self.directory = room / "etc"
        """What `provision` would ship."""
        self.log = room / "entry.log"
        self.app_root, self.staging_root = room / "app", room / "staging"
        """These stand for the directories of the application and of its staging site."""
        self.prefix: Sequence[str] = ()
        """Stands before each command, for example to run it in a host's namespace."""
        self.nginx: subprocess.Popen[bytes] | None = None
        self.scheduler: subprocess.Popen[bytes] | None = None
        self.haproxy: subprocess.Popen[bytes] | None = None
        self.controller: subprocess.Popen[bytes] | None = None
        make_private_directory(self.directory)
        make_private_directory(Path(settings.run_dir))
        self.ship(settings)

    def ship(self, settings: EntrySettings) -> None:
        """Write new settings."""
        self.settings = settings
        write_private(self.directory / SETTINGS, codec.dump(settings))

    def command(self, *options: str) -> list[str]:
        """Return the controller's command line."""
        program = (sys.executable, "-m", "flightmode.daemon.entry")
        return [*program, str(self.directory), "--haproxy", HAPROXY, *options]

    def start(self) -> None:
        """Start all processes, as at a boot."""
        subprocess.run([*self.prefix, *self.command("--prepare")], check=True, timeout=_WITHIN_S)
        self.start_haproxy()
        self.start_controller()

    def start_haproxy(self) -> None:
        """Start HAProxy with the prepared configuration, and wait until it listens.

        As under systemd, nginx and the scheduler start first.
        """
        if self.nginx is None:
            self.start_nginx()
        if self.scheduler is None and self.settings.site.has_scheduler:
            self.start_scheduler()
        config = Path(self.settings.state_dir) / "haproxy.cfg"
        master = f"{self.settings.run_dir}/{SOCKET},mode,600"
        self.haproxy = haproxy = self._start([HAPROXY, "-W", "-f", str(config), "-S", master])
        _wait(lambda: haproxy.poll() is not None or self.listens(), "HAProxy listens")
        if haproxy.poll() is not None:
            raise RuntimeError(f"HAProxy did not start:\n{self.log.read_text()}")

    def start_nginx(self) -> None:
        """Start nginx, and wait until it listens."""
        config, run_dir = self.log.with_name("nginx.conf"), Path(self.settings.run_dir)
        places = (run_dir, config.parent, self.app_root, self.staging_root)
        config.write_text(render_nginx_config(*map(str, places)))
        for path in run_dir.glob("nginx-*.sock"):
            path.unlink()
        # Under root, its worker would become `nobody`, who can't enter our directories.
        user = ["-g", "user root;"] if os.geteuid() == 0 else []
        self.nginx = started = self._start([nginx_paths.PROGRAM, "-c", str(config), *user])
        socket_path = run_dir / nginx_paths.FILES_SOCKET
        _wait(lambda: started.poll() is not None or socket_path.exists(), "nginx listens")
        if started.poll() is not None:
            raise RuntimeError(f"nginx did not start:\n{self.log.read_text()}")

    def stop_nginx(self) -> None:
        """Kill nginx, if it runs."""
        _kill(self.nginx)
        self.nginx = None

    def start_scheduler(self) -> None:
        """Start the scheduler, and wait until it listens."""
        socket_path = Path(self.settings.run_dir) / scheduler.SOCKET
        socket_path.unlink(missing_ok=True)
        self.scheduler = started = self._start([SCHEDULER, self.settings.run_dir])
        _wait(lambda: started.poll() is not None or socket_path.exists(), "the scheduler listens")
        if started.poll() is not None:
            raise RuntimeError(f"the scheduler did not start:\n{self.log.read_text()}")

    def stop_scheduler(self) -> None:
        """Kill the scheduler and its worker, if they run."""
        _kill(self.scheduler)
        self.scheduler = None

    def start_controller(self) -> None:
        """Start the controller."""
        self.controller = self._start(self.command())

    def stop_controller(self) -> None:
        """Kill the controller, if it runs."""
        _kill(self.controller)
        self.controller = None

    def stop(self) -> None:
        """Kill all processes that run.  Afterwards the entry refuses connections."""
        self.stop_nginx()
        self.stop_scheduler()
        self.stop_controller()
        if self.haproxy is not None:
            _kill(self.haproxy)
            self.haproxy = None
            _wait(lambda: not self.listens(), "HAProxy's workers have ended")

    def _start(self, argv: Sequence[str]) -> subprocess.Popen[bytes]:
        argv = [*self.prefix, *argv]
        with self.log.open("ab") as log:
            return subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)

    def listens(self) -> bool:
        """Whether HAProxy takes connections."""
        with socket.socket() as knock:
            return knock.connect_ex((self.address, self.settings.site.http_port)) == 0


@dataclass(frozen=True, slots=True)
class Entries:
    """The entries of one site."""

    site: EntrySite
    by_name: Mapping[str, Entry]
    cluster: CertificateAuthority
    """The CA of the nodes."""
    apps: CertificateAuthority
    """The CA of the entries."""
    public: CertificateAuthority
    """The CA of the site's own certificate."""

    def __getitem__(self, machine: str) -> Entry:
        return self.by_name[machine]

    def __iter__(self) -> Iterator[Entry]:
        return iter(self.by_name.values())

    def trust(self) -> ssl.SSLContext:
        """Return the context of a customer who trusts the site's own certificate."""
        return ssl.create_default_context(cadata=self.public.pem.decode())

    def certificate(self, days: float = 90) -> bytes:
        """Issue a certificate for the site, with its key."""
        leaf = self.public.issue_peer("site", self.site.domains, days)
        return leaf.certificate + leaf.key


def loopback_site(count: int, **changed: Any) -> EntrySite:
    """Return a site with its own certificate, and with machines web1, web2 and so on.

    Their addresses are random, so that tests can run side by side.  The ports lie below those
    that the kernel hands out.
    """
    network = f"127.{secrets.randbelow(100) + 100}.{secrets.randbelow(256)}"
    addresses = {f"web{number}": f"{network}.{number}" for number in range(1, count + 1)}
    machines = tuple(EntryMachine(name, each, (each,)) for name, each in addresses.items())
    ports = {"port": 18000, "http_port": 18080, "https_port": 18443, "peer_port": 18444}
    usual: dict[str, Any] = {**ports, "has_own_certificate": True, "has_scheduler": True}
    return replace(EntrySite((DOMAIN,), machines), **(usual | changed))


@contextmanager
def real_entries(
    room: Path,
    site: EntrySite | int,
    *,
    nodes: Sequence[str] = (),
    cluster: CertificateAuthority | None = None,
    apps: CertificateAuthority | None = None,
    page: bytes | None = None,
    start: bool = True,
) -> Iterator[Entries]:
    """Run an entry for each machine of the site, or of a `loopback_site` of that size.

    Each listens on its machine's `host`, and finds its application there too.  `nodes` are the
    base URLs of the nodes' API; `cluster` and `apps` are the CAs that those nodes trust.
    """
    site = loopback_site(site) if isinstance(site, int) else site
    by_name: dict[str, Entry] = {}
    cluster, apps = (
        cluster or CertificateAuthority.create("cluster"),
        apps or CertificateAuthority.create("apps"),
    )
    entries = Entries(site, by_name, cluster, apps, CertificateAuthority.create("public"))
    certificate = entries.certificate()
    with ExitStack() as stack:
        # The path of a socket is limited to about 100 characters.
        sockets = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="entries-")))
        for name, host in ((each.name, each.host) for each in site.machines):
            places = str(room / name / "state"), str(sockets / name)
            entry = Entry(room / name, EntrySettings(name, site, tuple(nodes), host, host, *places))
            by_name[name] = entry
            issue_entry_certificate(apps, cluster, name, entry.directory / "tls")
            if site.has_own_certificate:
                write_private(entry.directory / CERTIFICATE, certificate)
            if page is not None:
                write_private(entry.directory / PAGE, page)
            stack.callback(entry.stop)
            if start:
                entry.start()
        yield entries


def _kill(process: subprocess.Popen[bytes] | None) -> None:
    """Kill a process of ours, and its children, which may have outlived it."""
    if process is not None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def _wait(is_over: Callable[[], bool], what: str) -> None:
    ends_s = time.monotonic() + _WITHIN_S
    while not is_over():
        if time.monotonic() > ends_s:
            raise TimeoutError(f"not within {_WITHIN_S:g} s: {what}")
        time.sleep(0.01)
