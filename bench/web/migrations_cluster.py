"""The cluster of `migrations.py`: its first day, its deploys, and its faults."""

import http.client
import os
import re
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import Final

import tomlkit

from bench.harness.other_checkout import ROOT
from bench.web.deploys import boot_hosts, prepare_release
from bench.web.deploys_timeline import Lines, format_lines, watch_command
from bench.web.migrations_database import BenchDatabase
from bench.web.migrations_projects import MIGRATION_BEGUN, WORKER_FAILURES, Files, make_project_wheels
from bench.web.web_customers import Door
from bench.web.web_site import DOMAIN
from flightmode.errors import RecordUnreadable
from flightmode.model.app.app_paths import HOME
from flightmode.shell_template import sh
from hosts.image import image_with_packages
from hosts.installation import installation
from hosts.machine import Disk
from hosts.release_layer import release_layer
from tests.hosts.hats_project import describe_project
from tests.hosts.machines import FLIGHTMODE, NODES, is_whole
from tests.hosts.release_lab import ReleaseLab
from tests.hosts.web_lab import ENTRIES, GENEROUS_S, Shop
from tests.unit.parts.app.project.projects import commit, git
from tests.wait import until_blocking

ANSWER_S: Final = 60.0
_SLOW_S: Final = 600.0
_CONDUCTOR: Final = b"flightmode.daemon.release_conductor"


@dataclass(frozen=True)
class MigrationCluster:
    """Three hosts, two of them with an entry and the application."""

    site: Shop
    is_verbose: bool

    @property
    def repository(self) -> Path:
        return self.site.me.home.parent / "hats"

    @property
    def door(self) -> Door:
        return replace(self.site.door, answer_s=ANSWER_S)

    @cached_property
    def database_name(self) -> str:
        (name,) = tomlkit.parse(self.site.me.toml.read_text()).unwrap()["databases"]
        return name

    @property
    def database(self) -> BenchDatabase:
        me = self.site.me
        psql = ("runuser", "-u", "postgres", "--", "psql", "-h", "/run/flightmode/postgres", "-d", self.database_name)
        return BenchDatabase(lambda command: me.hosts.ssh(me.primary, f"cd /; {command}", within_s=_SLOW_S), psql)

    @property
    def migration_signs(self) -> list[Path]:
        return self._list_home_files(MIGRATION_BEGUN)

    def _list_home_files(self, name: str) -> list[Path]:
        return [self.site.me.hosts.machines[machine].root / HOME[1:] / name for machine in ENTRIES]

    def count_worker_failures(self) -> int:
        files = filter(Path.exists, self._list_home_files(WORKER_FAILURES))
        return sum(len(each.read_text().splitlines()) for each in files)

    def open_tunnel(self) -> AbstractContextManager[str]:
        """Yield the conninfo of the application's role, through a machine's proxy."""
        return self.site.me.tunnel(ENTRIES[1], self.database_name)

    def type_command(self, *words: str, on_line: Callable[[str], object] = bool) -> tuple[int, Lines]:
        """Return the exit status and the output of a command of this cluster's Flightmode."""
        me = self.site.me

        def follow(at_s: float, text: str) -> None:
            on_line(text)
            if self.is_verbose:
                print(format_lines([(at_s, text)]))

        return watch_command([*me.program, *words, "--config", str(me.toml)], me.environment or os.environ, follow)

    def require_command(self, *words: str) -> None:
        """Type a command.  Raises RuntimeError if it fails."""
        status, lines = self.type_command(*words)
        if status:
            raise RuntimeError(f"{format_lines(lines)}\nflightmode {' '.join(words)}: exit status {status}")
        print(f"  {' '.join(words)}: {lines[-1][0]:.1f} s")

    def commit_files(self, files: Files) -> None:
        """Commit exactly these files.  With the hosts' own Python, no checkout downloads one."""
        if self.repository.exists():
            git(self.repository, "rm", "-rq", ".")
        commit(self.repository, {**files, ".python-version": "3.11\n"})

    def provision(self, files: Files) -> None:
        """Type `init` for the Django project, give [app] the commands that both projects have, and provision."""
        site = self.site
        if not site.me.toml.exists():
            self.commit_files(files)
            words = [f"--database={name}={site.address(name)}" for name in ENTRIES]
            words += [f"--witness=wit={site.address('wit')}", f"--ssh-key={site.me.hosts.key}", "--postgres=15"]
            describe_project(site, self.repository, *words, domain=DOMAIN)
            settings = tomlkit.parse(site.me.toml.read_text()).unwrap()
            settings["app"] |= {"command": "sh serve.sh", "migrate": "sh migrate.sh"}
            settings["app"]["workers"] = {"counter": "python worker.py"}
            settings["app"]["environment"].pop("DJANGO_SETTINGS_MODULE", None)
            site.me.toml.write_text(tomlkit.dumps(settings))
        self.require_command("provision")

    def wait_for_entries(self) -> None:
        """Wait for the certificate, and until DNS has both entries."""
        self.require_command("entry", "--wait")
        self.wait_for_dns()

    def wait_for_dns(self) -> None:
        addresses = {self.site.address(name) for name in ENTRIES}
        until_blocking(self.site.published, "DNS has both entries", GENEROUS_S, equals=addresses)

    def wait_until_settled(self) -> None:
        """Wait for a whole cluster without an open order.  After errors, a steward may try the previous release."""
        self.site.me.until(is_whole, "the cluster is whole", GENEROUS_S)
        record = ReleaseLab(self.site.me).read_record
        not_yet = (OSError, http.client.HTTPException, RecordUnreadable)
        until_blocking(lambda: record().order, "no order is open", _SLOW_S, equals=None, not_yet=not_yet)

    def serves(self, name: str) -> bool:
        """Whether that project answers on both machines."""
        try:
            answers = [self.site.get(machine, "/") for machine in ENTRIES]
        except OSError, http.client.HTTPException:
            return False
        return all(status == 200 and text.startswith(name) for status, _, text in answers)

    def can_pause(self) -> bool:
        me = self.site.me
        environment = {**(me.environment or os.environ), "NO_COLOR": "1"}
        argv = [*me.program, "deploy", "--help"]
        return bool(re.search(r"--pause\b", subprocess.check_output(argv, env=environment, cwd="/", text=True)))

    def read_primary(self) -> str:
        return self.site.me.primary

    def kill_postgres(self, machine: str) -> str:
        """Kill the postmaster, which causes a failover.  The machine's entry and application go on."""
        pid = next(pid for pid in self._list_processes(machine) if _read_process_file(pid, "comm") == b"postgres\n")
        os.kill(pid, signal.SIGKILL)
        return f"killed the postmaster of {machine}"

    def kill_conductor(self) -> str:
        for machine in NODES:
            for pid in self._list_processes(machine):
                if _CONDUCTOR in _read_process_file(pid, "cmdline"):
                    os.kill(pid, signal.SIGKILL)
                    return f"killed the conductor on {machine}"
        return ""

    def _list_processes(self, machine: str) -> list[int]:
        """Return a host's processes, parents first.  Through ssh, a fault could come after the hold."""
        pids = [self.site.me.hosts.machines[machine].init]
        for pid in pids:
            for thread in Path(f"/proc/{pid}/task").glob("*"):
                pids += map(int, _read_process_file(pid, f"task/{thread.name}/children").split())
        return pids

    def print_access(self) -> None:
        """Write a script that runs this cluster's `flightmode`, and say how to reach everything."""
        me = self.site.me
        ours = [f"{key}={value}" for key, value in (me.environment or {}).items() if os.environ.get(key) != value]
        script = me.home.parent / "fm"
        script.write_text(
            "#!/bin/sh\n" + sh(t"exec env {ours} {f'FLIGHTMODE_CONFIG={me.toml}'} {me.program}") + ' "$@"\n'
        )
        script.chmod(0o700)
        print(f"\nThe cluster stays up.\n  its flightmode: {script} status\n  the project: {self.repository}")
        for name, machine in me.hosts.machines.items():
            options = f"-i {me.hosts.key} -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null"
            print(f"  {name}: ssh {options} root@{machine.address}, files in {machine.root}")


def _read_process_file(pid: int, name: str) -> bytes:
    """It is empty if the process has ended."""
    with suppress(FileNotFoundError, ProcessLookupError):
        return Path(f"/proc/{pid}/{name}").read_bytes()
    return b""


@contextmanager
def boot_cluster(side: Path, *, is_verbose: bool) -> Iterator[MigrationCluster]:
    """Boot the hosts with that checkout's release.  Only another checkout needs a .venv of its own."""
    began_s = time.monotonic()
    if side == ROOT:
        installed = installation()
        image = image_with_packages()
        layers = (release_layer(installed, image), image)
    else:
        installed, disk = prepare_release(side)
        layers = disk.layers[1:]
    with boot_hosts(side, installed, Disk((make_project_wheels(), *layers), syncs=False)) as site:
        print(f"  the hosts are up: {time.monotonic() - began_s:.1f} s")
        me = replace(site.me, program=FLIGHTMODE) if side == ROOT else site.me
        yield MigrationCluster(replace(site, me=me), is_verbose)
