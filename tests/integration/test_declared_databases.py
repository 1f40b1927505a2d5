"""[databases], `flightmode psql` and a change of password, with a real server and a real proxy."""

import asyncio
import json
import os
import signal
import subprocess
import sys
import termios
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import psycopg
import pytest
import tomlkit

from bench.harness.ports import free_port
from flightmode.daemon import proxy as daemon
from flightmode.errors import DatabaseNotMade, ExtensionMissing
from flightmode.model.hosts.host_process_releases import RELEASE_PYTHON
from flightmode.operations.clients.psql import SuperuserPsql
from flightmode.operations.credentials.rotate_app_password import PasswordChange
from flightmode.operations.database_url_and_shell import database_url
from flightmode.operations.local.cluster_dir import ClusterDir, load_cluster_dir
from flightmode.operations.local.progress_events import Caution, News, ignore_progress
from flightmode.operations.rollout.create_databases import create_on_primary
from flightmode.pki import write_private
from flightmode.provision.commands import psql_commands
from flightmode.provision.desired.desired_state import ETC, DesiredHost
from flightmode.provision.host_file_bundle import load_host_bundle
from flightmode.proxy.rust_proxy_settings import ProxyPaths
from flightmode.remote.port import RemoteCommandResult, RemoteHost
from tests.integration.postgres_server import Machine, Node
from tests.integration.ssh_server import ssh_server
from tests.unit.commands import flightmode
from tests.unit.operations.fake_cluster import World
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]

ODD = 'it\'s "ä" host=x \\ :a %41 $(id)/?'


@dataclass
class ThisMachine:
    """Runs a host's commands here.  `etc` stands for /etc/flightmode."""

    etc: Path

    async def run(self, command: str, *, stdin: bytes | None = None, within_s: float = 600.0) -> RemoteCommandResult:
        line = command.replace(RELEASE_PYTHON, sys.executable).replace(ETC, str(self.etc))
        done = await asyncio.to_thread(
            subprocess.run, ["sh", "-c", line], input=stdin, capture_output=True, timeout=within_s
        )
        return RemoteCommandResult(done.returncode, done.stdout.decode(), done.stderr.decode())

    async def put(self, path: str, content: bytes, *, mode: int, owner: str) -> None:
        raise AssertionError(f"nothing should write {path}")

    async def close(self) -> None:
        """There is no connection to close."""


@dataclass
class Bed:
    """The operator's directory for a cluster whose node `ams` is a server of this machine."""

    home: Path
    node: Node
    told: list[News] = field(default_factory=list)

    @property
    def cluster_dir(self) -> ClusterDir:
        return load_cluster_dir(self.home / "flightmode.toml")

    @property
    def server(self) -> SuperuserPsql:
        return SuperuserPsql(self.cluster_dir.config, "ams", ThisMachine(self.home))

    @contextmanager
    def edited(self) -> Iterator[Any]:
        document = tomlkit.parse((self.home / "flightmode.toml").read_text())
        yield document
        (self.home / "flightmode.toml").write_text(tomlkit.dumps(document))

    async def declare(self, databases: Mapping[str, object]) -> int:
        with self.edited() as toml:
            toml["databases"] = databases
        self.told.clear()
        return await create_on_primary(self.cluster_dir, {"ams": self.server}, "ams", self.told.append)

    async def shell(self, database: str, role: str, script: str) -> RemoteCommandResult:
        command = psql_commands.interactive_psql_command(
            self.cluster_dir.config, "ams", database, role, ["-qAt", "-vON_ERROR_STOP=1"]
        )
        return await ThisMachine(self.home).run(command, stdin=script.encode())


@pytest.fixture
async def bed(machine: Machine, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Bed:
    made = Bed(tmp_path / "cluster", await machine.primary())
    nodes = ["--database", "ams=127.0.0.1", "--database", "fra=127.0.0.2"]
    assert flightmode(capsys, "init", made.home, *nodes, "--witness", "wit=127.0.0.3").status == 0
    server = made.node.config
    write_private(made.home / "secrets" / "app", (server.secrets_dir / "app").read_text())
    with made.edited() as toml:
        toml["cluster"]["postgres_major"] = server.pg_major
        toml["nodes"]["ams"]["postgres_port"] = server.port
        toml.setdefault("postgres", {})["socket_dir"] = str(server.socket_dir)
        toml["postgres"]["tls"] = server.tls_dir is not None
        toml.setdefault("proxy", {})["port"] = free_port()
        toml["provision"]["apps"] = {"web": {"host": "127.0.0.4"}}
    return made


async def test_what_is_missing_is_created_once_and_nothing_else_changes(bed: Bed) -> None:
    odd = {"owner": "Re-ports", "extensions": ["earthdistance", "pg_trgm", "pg_buffercache"]}
    assert await bed.declare({ODD: odd, "shop": {}}) == 7
    assert await bed.declare({ODD: odd, "shop": {}}) == 0
    assert bed.told == []
    asked = "SELECT current_user, current_database(), cube(1), similarity('a', 'a')"
    assert (await bed.shell(ODD, "Re-ports", asked)).out == f"Re-ports|{ODD}|(1)|1\n"
    marker = "CREATE FUNCTION lower(varchar) RETURNS text RETURN current_user;"
    folded = "SELECT lower('A'::varchar), current_user"
    assert (await bed.shell(ODD, "Re-ports", marker + folded)).out == "Re-ports|Re-ports\n"
    assert (await bed.shell(ODD, "postgres", folded)).out == "a|postgres\n"
    assert (await bed.shell(ODD, "Re-ports", "DROP FUNCTION public.lower")).status == 0
    refused = await bed.shell("shop", "app", "CREATE DATABASE mine")
    assert (refused.status, "permission denied" in refused.err) == (3, True)

    assert await bed.declare({ODD: {}}) == 0
    (caution,) = bed.told
    assert isinstance(caution, Caution)
    assert "belongs to Re-ports, not to app" in caution.text
    assert (await bed.shell("shop", "app", "SELECT 1")).out == "1\n", "it was not dropped"
    with pytest.raises(ExtensionMissing, match="did you mean pg_trgm"):
        await bed.declare({"new": {"extensions": ["pg_trg"]}})
    assert (await bed.shell("new", "postgres", "")).status == 2, "nothing was created"

    (bed.home / "secrets" / "owner-Re-ports").unlink()
    assert await bed.declare({ODD: odd}) == 1, "as for a cluster from backups, with new secrets"
    assert (await bed.shell(ODD, "Re-ports", "SELECT 1")).out == "1\n"


async def test_the_owner_s_code_and_settings_do_not_reach_the_superuser(bed: Bed) -> None:
    await bed.declare({"shop": {}})
    own = """
        CREATE FUNCTION json_agg(name) RETURNS json LANGUAGE plpgsql
            AS $$ BEGIN RAISE 'the code of the owner ran'; END $$;
        ALTER DATABASE shop SET search_path = public, pg_catalog;
        ALTER DATABASE shop SET role = app;
        ALTER DATABASE shop SET default_transaction_read_only = on;
    """
    assert (await bed.shell("shop", "app", own)).status == 0
    assert await bed.declare({"shop": {"extensions": ["citext", "pg_buffercache"]}}) == 2
    with pytest.raises(DatabaseNotMade, match=r"could run your public\.json_agg as the superuser"):
        await bed.declare({"shop": {"extensions": ["earthdistance"]}})


_OPERATOR = """
import asyncio, pathlib, sys
from flightmode.operations.clients.psql import open_psql_shell
from flightmode.operations.local.cluster_dir import load_cluster_dir
here = load_cluster_dir(pathlib.Path(sys.argv[1]))
sys.exit(asyncio.run(open_psql_shell(here, "ams", "postgres", "app", sys.argv[2:])))
"""


async def test_psql_over_ssh_has_input_a_terminal_ctrl_c_and_its_exit_status(bed: Bed) -> None:
    async def start(*arguments: str, ends: int = subprocess.PIPE) -> asyncio.subprocess.Process:
        argv = [sys.executable, "-c", _OPERATOR, str(bed.cluster_dir.path), "-Xn", *arguments]
        return await asyncio.create_subprocess_exec(*argv, stdin=ends, stdout=ends)

    async def has_sleepers(count: int) -> None:
        query = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
        await until(lambda: bed.node.sql(query), f"{count} sleep", equals=[(count,)])

    key = bed.home / "key"
    async with ssh_server(key, lambda line: line.replace(ETC, str(bed.home))) as port:
        with bed.edited() as toml:
            toml["provision"].update(ssh_port=port, ssh_key=str(key))
        piped = await start("-At", "-vON_ERROR_STOP=1")
        assert piped.stdin is not None
        piped.stdin.write(b"SELECT current_user; SELECT pg_sleep(600);\n")
        await has_sleepers(1)
        piped.send_signal(signal.SIGINT)
        out, _ = await piped.communicate()
        assert (out.splitlines()[0], piped.returncode) == (b"app", 3)
        await has_sleepers(0)

        keys, terminal = os.openpty()
        try:
            before, typed_at = termios.tcgetattr(terminal), await start(ends=terminal)
            await until(lambda: termios.tcgetattr(terminal) != before, "a raw terminal")
            os.write(keys, b"SELECT pg_sleep(600);\r")
            await has_sleepers(1)
            os.write(keys, b"\x03")
            await has_sleepers(0)
            os.write(keys, b"\\q\r")
            assert await typed_at.wait() == 0
            assert b"postgres=> " in os.read(keys, 4096)
            assert termios.tcgetattr(terminal) == before
        finally:
            os.close(keys)
            os.close(terminal)


@dataclass
class OneProxy(World):
    """Installs the files of the machine `web` for a real proxy, which then reloads."""

    bed: Bed | None = None
    places: ProxyPaths | None = None
    reload: Any = None
    served: Counter[str] = field(default_factory=Counter)

    def install(self, cluster_dir: ClusterDir) -> None:
        assert self.places is not None
        for path, content in load_host_bundle(cluster_dir.config, cluster_dir.path, "web").files.items():
            (self.places.run_dir.parent / path).parent.mkdir(parents=True, exist_ok=True)
            write_private(self.places.run_dir.parent / path, content)
        assert self.bed is not None
        if (tls := self.bed.node.config.tls_dir) is not None:
            write_private(self.places.tls_dir / "ca.crt", (tls / "ca.crt").read_bytes())

    async def roll_out(self, cluster_dir: ClusterDir, *_: Any, **__: Any) -> int:
        await self.carries_load()
        self.install(cluster_dir)
        await self.reload()
        await self.carries_load()
        return 1

    async def carries_load(self) -> None:
        before = self.served.total()
        await until(lambda: self.served.total() > before + 20, "twenty more logins")

    @asynccontextmanager
    async def connect_to_hosts(
        self, cluster_dir: ClusterDir, hosts: Sequence[DesiredHost]
    ) -> AsyncIterator[Mapping[str, RemoteHost]]:
        yield {host.name: ThisMachine(cluster_dir.path.parent) for host in hosts}


@contextmanager
def proxy_of(bed: Bed) -> Iterator[OneProxy]:
    etc = bed.home.parent / "web"
    places = ProxyPaths(etc / "tls", "client", etc / "secrets", etc / "run")
    world = OneProxy(bed=bed, places=places)
    world.install(bed.cluster_dir)
    data_path = daemon._start_data_path(bed.cluster_dir.config, places, [])
    try:
        world.reload = daemon.ProxyProcess(
            data_path, lambda: bed.cluster_dir.config, places, bed.cluster_dir.config
        ).reload
        data_path.topology(json.dumps({"term": 1, "revision": 1, "primary": "ams"}))
        yield world
    finally:
        data_path.stop()


async def run_on(url: str, statement: str) -> None:
    async with await psycopg.AsyncConnection.connect(url, autocommit=True) as link:
        await link.execute(statement.encode())


async def test_no_client_gets_an_error_while_the_password_changes(bed: Bed) -> None:
    await bed.declare({"shop": {"createdb": True}, ODD: {"owner": "reports"}})
    old = database_url(bed.cluster_dir, "web", "shop", socket=False)
    urls, failures = [old], list[str]()
    with proxy_of(bed) as world:
        await run_on(database_url(bed.cluster_dir, "web", ODD, socket=False), "CREATE TABLE mine ()")
        await run_on(old, "CREATE DATABASE test_shop")
        await run_on(old.replace("/shop", "/test_shop"), "CREATE TABLE a ()")
        await run_on(old.replace("/shop", "/postgres"), "DROP DATABASE test_shop")

        async def client(*, renews: bool) -> None:
            while urls:
                url = urls[world.served.total() % len(urls)]
                try:
                    # This makes the proxy replace its server connections, so it must log in again.
                    await run_on(url, "ALTER ROLE app RESET work_mem" if renews else "SELECT 1")
                except psycopg.Error as wrong:
                    failures.append(str(wrong))
                world.served[url] += 1

        change = PasswordChange(bed.cluster_dir, world, "app", 1.0, ignore_progress)
        async with asyncio.TaskGroup() as tasks:
            for number in range(4):
                tasks.create_task(client(renews=number == 0))
            await change.begin()
            new = database_url(bed.cluster_dir, "web", "shop", socket=False)
            urls.append(new)
            await world.carries_load()
            urls.remove(old)
            await change.finish()
            urls.clear()
        assert failures == []
        assert old != new
        assert min(world.served[old], world.served[new]) > 20
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            await run_on(old, "SELECT 1")
    assert (await bed.shell("shop", "app", "SELECT 1")).out == "1\n"
    assert "password authentication failed" in bed.node.log.read_text(), "it had to try both"
