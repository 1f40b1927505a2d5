"""The setup that `test_databases.py` shares with other tests."""

import json
import re
import shutil
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from flightmode.cli.main import run
from flightmode.daemon.proxy import _render_user_list
from flightmode.model.monitoring.status import Status
from flightmode.operations import database_url_and_shell as ways_in
from flightmode.operations.local.cluster_dir import ClusterDir, load_cluster_dir
from flightmode.operations.rollout import create_databases
from flightmode.pki import read_secret, write_private
from flightmode.postgres.sql import scram_verifier
from flightmode.provision.databases import database_sql
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.host_file_bundle import load_host_bundle
from flightmode.proxy.rust_proxy_settings import ProxyPaths
from flightmode.remote.port import RemoteCommandResult
from tests.unit.operations.fake_cluster import World

TABLES = """
[provision.apps.web]
host = "10.0.0.9"
[databases.shop]
[databases."a b"]
owner = "reports"
"""


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> ClusterDir:
    home = tmp_path_factory.mktemp("databases") / "cluster"
    nodes = ["--database=ams=10.0.0.1", "--database=fra=10.0.0.2", "--witness=wit=10.0.0.3"]
    with pytest.raises(SystemExit):
        run(["init", str(home), *nodes])
    with (home / "flightmode.toml").open("a") as toml:
        toml.write(TABLES)
    return load_cluster_dir(home / "flightmode.toml")


@pytest.fixture
def here(template: ClusterDir, tmp_path: Path) -> ClusterDir:
    shutil.copytree(template.path.parent, tmp_path / "cluster")
    return ClusterDir(template.config, tmp_path / "cluster" / "flightmode.toml")


def secret(here: ClusterDir, name: str = "app") -> str:
    return read_secret(here.path.parent / "secrets", name)


@dataclass
class Host:
    answer: Callable[[str, str], RemoteCommandResult]

    async def run(self, command: str, *, stdin: bytes = b"", within_s: float = 0) -> RemoteCommandResult:
        return self.answer(command, stdin.decode())


@dataclass
class Cluster(World):
    """Nodes that answer our SQL, and a proxy on `web` that has the files of the last rollout."""

    verifier: str = ""
    made: dict[str, Any] = field(default_factory=dict)
    keeps: bool = True
    users: str = ""
    app_has: str = ""
    knows_also: bool = True

    @asynccontextmanager
    async def connect_to_hosts(self, here: ClusterDir, hosts: Sequence[DesiredHost]) -> AsyncIterator[Any]:
        yield {each.name: Host(self._answer_of(each.name)) for each in hosts}

    def _answer_of(self, name: str) -> Callable[[str, str], RemoteCommandResult]:
        def answer(command: str, given: str) -> RemoteCommandResult:
            if "psycopg" in command:
                line = self.users.splitlines()[0]
                known = line if self.knows_also else line.partition(" also ")[0]
                return RemoteCommandResult(0, "accepted" if f'"{given}"' in known else "refused", "")
            if wrapped := re.search(r"ALTER ROLE \S+ PASSWORD '+[^']+", given):
                given = re.sub("'+", "'", wrapped[0])
            if given.startswith(("CREATE DATABASE", "ALTER ROLE")):
                self.note(f"{name}: {given.split(' PASSWORD')[0].split(' OWNER')[0]}")
                if name != self.writes:
                    return RemoteCommandResult(3, "", "psql:<stdin>:1: ERROR:  read-only transaction")
                if given.startswith("ALTER"):
                    self.verifier = given.split("'")[1]
                elif self.keeps:
                    self.made[given.split('"')[1]] = {"owner": "app"}
            app = {"is_ours": True, "logs_in": True, "createdb": False, "verifier": self.verifier}
            said = {"is_primary": name == self.writes, "roles": {"app": app}}
            is_offered = given == database_sql.OFFERED
            return RemoteCommandResult(0, json.dumps({} if is_offered else {**said, "databases": self.made}), "")

        return answer

    async def roll_out(self, here: ClusterDir, *_: Any, with_app: bool = False, **__: Any) -> int:
        self.note(f"rollout {sum(each.startswith('rollout') for each in self.told) + 1}")
        self.app_has = secret(here) if with_app else self.app_has
        there = here.path.parent.parent / "web"
        there.mkdir(exist_ok=True)
        for path, content in load_host_bundle(here.config, here.path, "web").files.items():
            if path.startswith("secrets/"):
                write_private(there / Path(path).name, content)
        self.users = _render_user_list(here.config, ProxyPaths(there, "client", there, there))
        return 1


@pytest.fixture
def cluster(here: ClusterDir, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    made = Cluster(verifier=scram_verifier.make_verifier(secret(here)))

    async def status(here: ClusterDir, *_: object) -> Status:
        return await made.fetch_status(here)

    monkeypatch.setattr(create_databases, "poll_for_primary", status)
    monkeypatch.setattr(create_databases, "wait_until_stable", status)
    monkeypatch.setattr(create_databases, "connect_to_hosts", made.connect_to_hosts)
    monkeypatch.setattr(ways_in, "fetch_status", status)
    return made
