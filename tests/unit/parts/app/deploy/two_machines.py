"""Two application machines and their entries in memory, for the commands of a deploy."""

import asyncio
import base64
import hashlib
import json
import re
import shlex
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from flightmode.config import parse_config
from flightmode.config.derived.derive_entry_site import site_of
from flightmode.errors import HostUnreachable, NodeUnreachable, StoreUnknown
from flightmode.model.app.releases import DeployResult
from flightmode.model.cluster.signing_keys import OrderKeys
from flightmode.model.web.entry import AppState, EntryReport, EntryRequests, MachineDrain
from flightmode.model.web.entry_overview import DRAIN_PATH, EntryOverview, LatestEntryReport
from flightmode.operations.clients.api import NodeResponse
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, News
from flightmode.parts.app.deploy import drains
from flightmode.parts.app.deploy.over_ssh import Deployer
from flightmode.parts.app.machines import deploy_machines
from flightmode.parts.app.machines.health_check import UNHEALTHY, UNSERVED
from flightmode.parts.app.machines.lock_scripts import BUSY
from flightmode.parts.app.migration.events import REFUSAL, STOPPED, EventKind, MigrationEvent
from flightmode.parts.app.release.archive import PackedRelease
from flightmode.parts.app.release.check.probe.facts import MARK
from flightmode.parts.app.workers.steps import PAUSE_WORKERS, RESUME_WORKERS, STOP_TASKS
from flightmode.parts.entry.drain.rules import wishes
from flightmode.remote.port import RemoteCommandResult, RemoteHost
from flightmode.store import codec
from tests.unit.config.text.entry_edit_setup import TEXT

APP = """
[app]
command = "serve"
migrate = "migrate"
stop_s = 1
"""
WITH_ENTRY = TEXT + APP
WITHOUT_ENTRY = TEXT.partition("[entry]")[0] + APP
OK = RemoteCommandResult(0, "", "")


class Killed(BaseException):
    """The operator's computer has stopped."""


@dataclass
class Host:
    """Does in memory what the scripts do.  tests/integration/test_deploy.py runs the real ones."""

    name: str
    site: Site
    current: str = ""
    passed: str = ""
    migrated: str = ""
    record: str = ""
    differs: str = ""
    built: set[str] = field(default_factory=set)
    archive: bytes = b"source"
    received: bytes | None = None
    is_off: bool = False
    is_locked: bool = False
    is_set_up: bool = True
    now_s: int = 1
    workers: str = ""
    """Empty, "installed" or "paused"."""
    incompatible: str = ""
    hold: str = ""
    """Empty, "hold" or "pause"."""
    guard_events: str = ""
    grants: asyncio.Queue[int] = field(default_factory=asyncio.Queue)

    @property
    def is_up(self) -> bool:
        fails = {self.current, self.name, f"{self.current}@{self.name}"} & self.site.broken
        return bool(self.current) and not fails and not self.is_off

    async def run(self, command: str, stdin: bytes | None = None, **_: object) -> RemoteCommandResult:
        if command.startswith('echo "now'):
            said = {"now": self.now_s, "current": self.current, "passed": self.passed}
            said |= {"migrated": self.migrated, "incompatible": self.incompatible, "deploys.json": self.record}
            said |= {"missing": "" if self.is_set_up else "run", "workers": self.workers}
            facts = [*said.items(), *(("built", each) for each in self.built)]
            return RemoteCommandResult(0, "".join(f"{key} {value}\n" for key, value in facts if value), "")
        if "flock 8" in command and self.is_locked:
            return RemoteCommandResult(BUSY, "jo@laptop\n", "")
        if "| sha256sum --check --quiet 2>" in command:
            return RemoteCommandResult(0, self.differs, "")
        if command.startswith("base64"):
            return RemoteCommandResult(0, base64.encodebytes(self.archive).decode(), "")
        if command.endswith("sha256sum -- *"):
            digest = hashlib.sha256(self.archive).hexdigest()
            return RemoteCommandResult(0, "".join(f"{digest}  {each}\n" for each in self.built), "")
        if command.startswith("set -e\ndraft="):
            self.received = stdin
        if command.startswith("grep -qs"):
            return self._concurrent_step(command)
        if "daemon.migration_guard" in command and not await self._run_guard():
            return RemoteCommandResult(1, f"{STOPPED}requests could not be held\nDeploy again.", "")
        return self._step(command) if command.startswith("exec 9>") else OK

    async def _run_guard(self) -> bool:
        """Ask for a hold if the migration needs one.  Returns False if that is refused."""
        site = self.site
        self.guard_events = ""
        if site.incompatible_change:
            self.guard_events += f"{MigrationEvent(EventKind.HOLD, site.incompatible_change, 1).encode()}\n"
            if await self.grants.get() == REFUSAL:
                return False
            if "migrate" not in site.broken:
                self.guard_events += f"{MigrationEvent(EventKind.INCOMPATIBLE, site.incompatible_change).encode()}\n"
        return True

    def _concurrent_step(self, command: str) -> RemoteCommandResult:
        if found := re.search(r"\.events (\d+)\Z", command):
            return RemoteCommandResult(0, self.guard_events[int(found[1]) :], "")
        if found := re.search(r"echo (\S+) > \S+\.grant\Z", command):
            self.grants.put_nowait(int(found[1]))
        elif STOP_TASKS in command:
            self.workers = "paused"
            self.site.happened(f"stop tasks {self.name}")
        elif found := re.search(r"/hold (hold|pause|end)\b", command):
            if f"entry@{self.name}" in self.site.broken:
                return RemoteCommandResult(1, "", "the web entry does not answer")
            if self.workers and RESUME_WORKERS in command:
                self.workers = "installed"
            self._change_hold(found[1])
        return OK

    def _change_hold(self, action: str) -> None:
        before = self.hold
        self.hold = "" if action == "end" else action
        if self.hold != before:
            self.site.happened(f"{self.hold or 'open'} {self.name}")

    def _step(self, command: str) -> RemoteCommandResult:
        site = self.site
        # A pattern that begins with `^` is tried at each position of a long script.
        written = re.search(r"\n\(printf '%s\\n' (?!unfinished|\S+-(?:begun|guarded) )(.*) > \S+/draft &&", command)
        text = shlex.split(written[1])[0] if written else ""
        if self.workers and RESUME_WORKERS in command:
            self.workers = "installed"
        if PAUSE_WORKERS in command:
            self.workers = "paused"
            site.happened(f"pause {self.name}")
        elif "deploys.json" in command:
            self.record = text
            site.happened("")
        elif found := re.search(r"\nrm -f \S+/built/([\w-]+)\Z", command):
            self.built.discard(found[1])
            self.archive = b"source"
        elif found := re.search(r"\n\(sync -f \S+/releases/([\w-]+)\)$", command, re.MULTILINE):
            if "app.build" in site.broken:
                return RemoteCommandResult(1, "Traceback (most recent call last):\nKeyError: 'ONE'", "")
            if "build" in site.broken:
                return RemoteCommandResult(1, "no such package", "")
            self.built.add(found[1])
            site.happened(f"build {self.name}")
        elif "-release-check.service" in command:
            release = re.findall(r"/releases/([\w-]+)", command)[-1]
            return RemoteCommandResult(0, MARK + json.dumps(site.facts_of.get(release, site.facts)), "")
        elif "--unit=flightmode-migrate" in command:
            if "migrate" in site.broken:
                return RemoteCommandResult(1, site.migration_error, "")
            self.migrated = text
            is_guarded = "daemon.migration_guard" in command
            if site.incompatible_change if is_guarded else "if true ||" in command:
                self.incompatible = text
            site.happened("migrate")
            return RemoteCommandResult(0, self.guard_events if is_guarded else "", "")
        elif command.endswith("systemctl restart flightmode-app.service"):
            site.happened(f"restart {self.name}")
        elif "systemctl restart" in command or "systemctl stop" in command:
            site.gaps += self.is_up and self.name not in site.drained and not self.hold
            self.current = text
            self.passed = text if self.is_up else ""
            site.happened(f"{text or 'stop'} {self.name}")
            if self.is_up and "/hold end" in command:
                self._change_hold("end")
        awaits_workers = '"steady_s": 5.0' in command and '"defers_wait_to": ""' in command
        is_up = self.is_up and not (awaits_workers and self.current == site.crashing_workers)
        if is_up and '"checks_assets": true' in command:
            sentences = site.unserved.get(self.current, ())
            return RemoteCommandResult(0, "".join(f"{UNSERVED}{sentence}\n" for sentence in sentences), "")
        is_sick = "def wait_until_healthy(" in command and not is_up
        return RemoteCommandResult(UNHEALTHY, "it keeps exiting\nImportError", "") if is_sick else OK

    async def put(self, path: str, content: bytes, *, mode: int, owner: str) -> None:
        raise AssertionError(path)

    async def close(self) -> None: ...


class Site:
    """The nodes.  Their entries obey at once."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, text: str = WITH_ENTRY) -> None:
        self.cluster_dir = ClusterDir(parse_config(text, name="it"), Path("flightmode.toml"))
        self.web = site_of(self.cluster_dir.config)
        self.hosts = {name: Host(name, self) for name in ("ams", "fra")}
        self.wishes, self.wall_s = EntryRequests(), 1000.0
        self.broken = set[str]()
        """Releases, machines, "RELEASE@MACHINE", "entry@MACHINE", "build", "app.build" or "migrate"."""
        self.breaks_with_customers = self.silent = self.deaf = ""
        self.crashing_workers: str | None = None
        """A release whose workers exit a few seconds after their start."""
        self.facts = dict[str, object]()
        """The answer of each built release."""
        self.facts_of = dict[str, dict[str, object]]()
        """The answers of the releases that differ from `facts`."""
        self.migration_error = "canceling statement due to lock timeout"
        self.incompatible_change = ""
        """What a guarded migration does that needs a hold."""
        self.unserved = dict[str, list[str]]()
        """For each release, what a check says of its page's files."""
        self.web_sockets = self.gaps = 0
        self.nodes_answer = self.etcd_answers = True
        self.records_ago_s = 0.0
        self.nodes_fail_after = ""
        """An event."""
        self.lives = -1
        """The number of changes after which the operator's computer is killed."""
        self.keys: tuple[str, ...] = ("order key",)
        self.events, self.news = list[str](), list[News]()
        monkeypatch.setattr(drains, "operator_client", self._client)
        monkeypatch.setattr(drains, "FOLLOW_S", 0)
        monkeypatch.setattr(deploy_machines, "read_order_keys", lambda _: OrderKeys(self.keys))
        monkeypatch.setattr(ClusterDir, "find_operator_cert", lambda *_: (Path(), "client"))

    def deploys(self, *without: str) -> Deployer:
        self.events.clear()
        self.news.clear()
        return Deployer(self.cluster_dir, self.news.append, without, self.connect)

    async def deploy(self, release: str, *without: str) -> DeployResult:
        return await self.deploys(*without).deploy_commit(PackedRelease(release, release, "", b"source"))

    @property
    def story(self) -> str:
        return ", ".join(self.events)

    @property
    def cautions(self) -> str:
        return "\n".join(each.text for each in self.news if isinstance(each, Caution))

    @property
    def drained(self) -> set[str]:
        return {each.machine for each in self.wishes.drains}

    @property
    def releases(self) -> list[str]:
        return [each.current for each in self.hosts.values()]

    @property
    def history(self) -> Any:
        return json.loads(self.hosts["ams"].record)["history"]

    def happened(self, event: str) -> None:
        self.events += [event] if event else []
        self.nodes_answer &= not event or event != self.nodes_fail_after
        self.lives -= 1
        if self.lives == 0:
            raise Killed

    async def connect(self, _: ClusterDir, name: str) -> RemoteHost:
        if self.hosts[name].is_off:
            raise HostUnreachable(f"{name} can't be reached")
        return self.hosts[name]

    def seen(self) -> EntryOverview:
        assert self.web is not None
        apps = tuple(
            AppState(n, host.is_up, n in self.drained - {self.deaf}, self.web_sockets) for n, host in self.hosts.items()
        )
        heard = tuple(
            LatestEntryReport(0.0, EntryReport(name, obeys=1, apps=apps))
            for name in self.hosts
            if name not in self.silent
        )
        return EntryOverview(self.web, self.wall_s, 60.0, heard, self.records_ago_s, 1, self.wishes)

    async def get_from_all(self, _: str) -> tuple[list[NodeResponse], dict[str, object]]:
        if not self.nodes_answer:
            raise NodeUnreachable("no node answers")
        return [NodeResponse("wit", 200, codec.to_data(self.seen()))], {}

    async def post_to(self, node: str, path: str, body: dict[str, Any]) -> NodeResponse:
        assert self.web is not None
        if not self.etcd_answers:
            raise StoreUnknown("etcd does not answer")
        if path == DRAIN_PATH:
            self.wishes = wishes.add_drain(self.wishes, MachineDrain(**body, wall_s=self.wall_s), self.seen())
        else:
            self.wishes = wishes.remove_drain(self.wishes, body["machine"], self.web)
            self.broken |= {self.hosts[body["machine"]].current} & {self.breaks_with_customers}
        self.happened(f"{path.rpartition('/')[2]} {body['machine']}")
        return NodeResponse(node, 202, {"revision": 1})

    @asynccontextmanager
    async def _client(self, *_: object) -> AsyncIterator[Site]:
        yield self
