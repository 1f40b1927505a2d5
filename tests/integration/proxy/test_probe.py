"""The idle proxy's probe against a real server that wants TLS and passwords."""

import json
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest

from bench.harness.ports import free_port
from bench.harness.postgres_servers import Server
from flightmode.config.proxy import Proxy
from flightmode.proxy.probe_primary_when_idle import probe_own_port, wrap_native_probe
from tests.integration.proxy.frames import HOST
from tests.integration.proxy.in_process import in_process
from tests.integration.proxy.stage import certificate
from tests.integration.server_dirs import room
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]

HBA = "host all postgres 127.0.0.1/32 trust\nhostssl all all 127.0.0.1/32 scram-sha-256\n"
TLS = {"mode": "require"}


@pytest.fixture
def server() -> Iterator[Server]:
    with room("fm-proxy-") as base, ExitStack() as stack:
        files = certificate(base)
        settings = f"ssl = on\nssl_cert_file = '{files['cert']}'\nssl_key_file = '{files['key']}'\n"
        made = Server(base, "ams", settings=settings)
        made.create()
        (made.data / "pg_hba.conf").write_text(HBA)
        stack.callback(made.kill)
        made.start()
        run(made, "CREATE ROLE app LOGIN PASSWORD 'app'")
        yield made


def run(server: Server, sql: str) -> None:
    with server.connect() as admin:
        admin.execute(sql.encode())


def private(path: Path, text: str) -> str:
    path.write_text(text)
    path.chmod(0o600)
    return str(path)


async def test_a_probe_finds_what_a_pools_open_server_hides(server: Server, tmp_path: Path):
    auth = {"users_file": private(tmp_path / "users", '"app" "app"\n')}
    with in_process(server.port, auth=auth, server_tls=TLS) as here:
        attempt, login = wrap_native_probe(here.proxy.probe, here.proxy.stats), ("postgres", "app")
        assert await attempt(login) == await attempt(None) == {"result": "passed"}
        assert await probe_own_port(Proxy(port=here.port)) is None
        stats = json.loads(here.proxy.stats())
        assert (stats["pools"], stats["logins"]) == (
            [],
            {"accepted": 0, "refused": {}, "failed": []},
        )
        assert "could not" not in server.log.read_text()
        run(server, "ALTER ROLE app CONNECTION LIMIT 0")
        assert (await attempt(login))["sqlstate"] == "53300"
        run(server, "ALTER ROLE app CONNECTION LIMIT -1")
        address = f"host={HOST} port={here.port} dbname=postgres user=app password=app"
        with psycopg.connect(address, autocommit=True) as app:
            run(server, "ALTER ROLE app CONNECTION LIMIT 0")
            assert await attempt(login) == {"result": "skipped"}
            run(server, "ALTER ROLE app CONNECTION LIMIT -1 PASSWORD 'new'")
            app.execute("SELECT 1")
        why = 'ams says: password authentication failed for user "app"'
        expected = {"result": "refused", "sqlstate": "28P01", "why": why, "listed": True}
        assert await attempt(login) == expected
        (server.data / "pg_hba.conf").write_text(HBA.splitlines()[0])
        run(server, "SELECT pg_reload_conf()")
        await until(lambda: attempt(login), holds=lambda found: "pg_hba.conf" in found["why"])
        server.kill()
        assert (await attempt(None))["result"] == "unreachable"
        here.proxy.command('{"command": "pause"}')
        assert await attempt(login) == {"result": "skipped"}


async def test_with_auth_query_it_logs_in_as_the_last_client_did(server: Server, tmp_path: Path):
    sql = "SELECT rolpassword FROM pg_authid WHERE rolname = $1"
    secret = private(tmp_path / "secret", "any\n")
    query = {"user": "postgres", "secret_file": secret, "database": "postgres", "sql": sql}
    with in_process(server.port, auth={"query": query}, server_tls=TLS, shards=3) as here:
        attempt, login = wrap_native_probe(here.proxy.probe, here.proxy.stats), ("postgres", "app")
        psycopg.connect(f"host={HOST} port={here.port} dbname=postgres user=app password=app").close()
        assert await attempt(login) == {"result": "passed"}
        run(server, "ALTER ROLE app PASSWORD 'new'")
        found = await attempt(login)
        assert (found["sqlstate"], found["listed"]) == ("28P01", False)


async def test_a_silent_primary_or_port_fails_at_the_deadline(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("flightmode.proxy.probe_primary_when_idle._WITHIN_S", 0.2)
    with socket.create_server((HOST, 0)) as silent:
        port = silent.getsockname()[1]
        with in_process(port) as here:
            attempt = wrap_native_probe(here.proxy.probe, here.proxy.stats)
            why = f"ams, port {port}: the server did not answer in time"
            assert await attempt(("postgres", "app")) == {"result": "unreachable", "why": why}
            here.elect(None)
            assert "no primary" in (await attempt(None))["why"]
        assert await probe_own_port(Proxy(port=port)) == f"its own port {port} does not answer: timed out"
    assert await probe_own_port(Proxy(port=free_port())) is not None
    assert await probe_own_port(Proxy(port=free_port(), proxy_protocol=True)) is None
