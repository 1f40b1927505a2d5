"""`flightmode url`, `psql`, `passwords change`, and creating databases, on a fake cluster."""

import json
import re
import shutil
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
from psycopg.conninfo import conninfo_to_dict

from flightmode.cli.main import run
from flightmode.config.schema import Database
from flightmode.daemon.proxy import _render_user_list
from flightmode.errors import DatabaseNotMade, ExtensionMissing, PasswordNotChanged, RequestWrong
from flightmode.model.app.database_url import database_url
from flightmode.model.monitoring.status import Status
from flightmode.operations import database_url_and_shell as ways_in
from flightmode.operations.credentials.rotate_app_password import PasswordChange, check_changeable
from flightmode.operations.local.cluster_dir import ClusterDir, load_cluster_dir
from flightmode.operations.local.progress_events import Caution, News, ignore_progress
from flightmode.operations.rollout import create_databases
from flightmode.pki import read_secret, write_private
from flightmode.postgres.sql import scram_verifier
from flightmode.provision.databases import database_sql
from flightmode.provision.desired.desired_state import PROXY, DesiredHost
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.host_file_bundle import load_host_bundle
from flightmode.proxy.rust_proxy_settings import ProxyPaths
from flightmode.remote.port import RemoteCommandResult
from tests.unit.commands import flightmode
from tests.unit.operations.fake_cluster import Cut, World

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


@pytest.fixture(autouse=True)
def _cheap_verifiers() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(scram_verifier, "_ITERATIONS", 1)
        yield


def edited(here: ClusterDir, table: str, **values: object) -> ClusterDir:
    old = getattr(here.config, table)
    new = values if isinstance(old, dict) else old.model_copy(update=values)
    return ClusterDir(here.config.model_copy(update={table: new}), here.path)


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


@pytest.mark.parametrize("host", ["127.0.0.1", "::1", "/run/a b&c"])
def test_libpq_reads_every_part_of_a_url_as_it_was_given(host: str) -> None:
    odd = "a/b@c:d?e#f%41 ä"
    url = database_url(host=host, port=1, user=odd, password=odd, database=odd)
    parts = {"host": host, "port": "1", "user": odd, "password": odd, "dbname": odd}
    assert conninfo_to_dict(url) == parts


def test_url_prints_the_owner_s_url_and_nothing_else(
    here: ClusterDir, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def nobody_answers(_: ClusterDir) -> bool:
        return False

    monkeypatch.setattr("flightmode.cli.commands.url_and_psql.is_directory_current", nobody_answers)
    ran = flightmode(capsys, "url", "web", "--database", "a b", "--config", here.path)
    assert "No database node could confirm" in ran.err
    assert ran.out == f"postgresql://reports:{secret(here, 'owner-reports')}@127.0.0.1:6432/a%20b\n"
    with pytest.raises(RequestWrong, match="choose from: shop, a b"):
        ways_in.default_database(here.config)
    assert ways_in.default_database(edited(here, "databases", one=Database()).config) == "one"
    for machine, name, words in (("ams", "shop", "no proxy"), ("web", "shp", "no database")):
        with pytest.raises(RequestWrong, match=words):
            ways_in.database_url(here, machine, name, socket=False)
    with pytest.raises(RequestWrong, match="socket_dir"):
        ways_in.database_url(here, None, "shop", socket=True)
    with_socket = edited(here, "proxy", socket_dir=Path("/run/p"))
    assert ways_in.database_url(with_socket, None, "shop", socket=True).endswith("=/run/p&port=6432")


def test_psql_runs_on_the_primary_as_the_owner_and_passes_its_status_on(
    here: ClusterDir,
    cluster: Cluster,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    opened = []

    async def open_shell(_: ClusterDir, *how: object) -> int:
        opened.append(how)
        return 3

    monkeypatch.setattr(ways_in, "open_psql_shell", open_shell)
    cluster.writes, cluster.alive = "fra", {"fra", "wit"}
    assert flightmode(capsys, "psql", "--config", here.path, "a b", "--", "-c", "x").status == 3
    flightmode(capsys, "psql", "--config", here.path, "--superuser", "--", "-l")
    assert opened == [
        ("fra", "a b", "reports", ["-c", "x"]),
        ("fra", "postgres", "postgres", ["-l"]),
    ]


async def test_a_failover_in_the_middle_moves_the_creation_to_the_new_primary(
    here: ClusterDir, cluster: Cluster
) -> None:
    here = edited(here, "databases", a=Database(), b=Database())
    (plan,) = await create_databases.plan_databases(here, ignore_progress)
    assert (len(plan.steps), cluster.told) == (2, [])
    cluster.when = lambda event: setattr(cluster, "writes", "fra" if '"b"' in event else "ams")
    work = create_databases.DatabaseCreator(here, 1.0, ignore_progress)
    await work.create_before_rollout()
    assert [each[:3] + each[-2] for each in cluster.told] == ["amsa", "amsb", "frab"]
    assert await work.create_after_rollout() == 0
    assert await create_databases.plan_databases(here, ignore_progress) == []


async def test_a_sick_cluster_gets_its_databases_afterwards_and_they_are_read_back(
    here: ClusterDir, cluster: Cluster
) -> None:
    work = create_databases.DatabaseCreator(edited(here, "databases", a=Database()), 1.0, ignore_progress)
    cluster.writes, cluster.keeps = None, False
    await work.create_before_rollout()
    assert cluster.told == []
    cluster.writes = "ams"
    with pytest.raises(DatabaseNotMade, match="did not keep"):
        await work.create_after_rollout()
    cluster.keeps = True
    assert await work.create_after_rollout() == 1


async def test_a_missing_extension_stops_everything_but_a_node_s_replacement(
    here: ClusterDir, cluster: Cluster
) -> None:
    told: list[News] = []
    here = edited(here, "databases", a=Database(extensions=("vector",)))
    work = create_databases.DatabaseCreator(here, 1.0, told.append)
    with pytest.raises(ExtensionMissing, match="missing on ams and fra"):
        await work.create_before_rollout()
    assert await work.create_after_rollout(replaces_node=True) == 0
    assert ([type(each) for each in told], cluster.told) == ([Caution], [])


async def test_an_extension_whose_package_is_about_to_come_waits_for_it(here: ClusterDir, cluster: Cluster) -> None:
    here = edited(here, "databases", a=Database(extensions=("vector",)))
    here = edited(here, "postgres", extensions=("vector",))
    (plan,) = await create_databases.plan_databases(here, ignore_progress)
    assert plan.step_titles[-1] == "create the extension vector in a"
    work = create_databases.DatabaseCreator(here, 1.0, ignore_progress)
    await work.create_before_rollout()
    assert cluster.told == []
    with pytest.raises(ExtensionMissing):
        await work.create_after_rollout()


async def test_the_role_changes_only_while_the_proxies_know_both_passwords(here: ClusterDir, cluster: Cluster) -> None:
    old, change = secret(here), PasswordChange(here, cluster, "app", 1.0, ignore_progress)
    with pytest.raises(RequestWrong, match="no new password yet"):
        await change.finish()
    cluster.knows_also = False
    with pytest.raises(PasswordNotChanged, match="web has refused the new password"):
        await change.begin()
    with pytest.raises(RequestWrong, match="no new password yet"):
        await change.finish()
    assert (secret(here), cluster.told) == (old, ["rollout 1"])

    cluster.knows_also = True
    cluster.cut_at("rollout 3")
    with pytest.raises(Cut):
        await change.begin()
    new = secret(here)
    await change.begin()
    assert cluster.told[-2:] == ["rollout 4", 'ams: ALTER ROLE "app"']
    assert scram_verifier.matches_password(cluster.verifier, new)
    assert cluster.app_has == new
    reports = f'"reports" "{secret(here, "owner-reports")}"\n'
    assert cluster.users == f'"app" "{new}" also "{old}"\n{reports}'
    node = build_desired_host(here.config, "fra", load_host_bundle(here.config, here.path, "fra"))
    files = {Path(each.path).name: each for each in node.files}
    assert files["app"].content == f"{new}\n".encode()
    assert "owner-reports" in files
    assert not {"app.both", "owner-reports"} & {
        Path(path).name for path in load_host_bundle(here.config, here.path, "wit").files
    }

    await change.finish()
    assert cluster.users == f'"app" "{new}"\n{reports}'
    web = build_desired_host(here.config, "web", load_host_bundle(here.config, here.path, "web"))
    assert [each.restarts for each in web.files if each.path.endswith(".both")] == [(PROXY,)]


async def test_a_change_that_some_client_would_notice_is_refused(here: ClusterDir, cluster: Cluster) -> None:
    for there, role, words in (
        (here, "postgres", "choose from: app, reports"),
        (edited(here, "proxy", users_file=Path("/u")), "app", "users_file"),
        (edited(here, "postgres", hba=("a rule",)), "app", "no proxy"),
    ):
        with pytest.raises(RequestWrong, match=words):
            check_changeable(there.config, role, direct_clients_may_fail=False)
    cluster.verifier = scram_verifier.make_verifier("set by hand")
    with pytest.raises(PasswordNotChanged, match="Nothing was changed"):
        await PasswordChange(here, cluster, "app", 1.0, ignore_progress).begin()
    assert cluster.told == []
