"""Drivers at their defaults: twenty clients of each share two servers.

Each client prepares statements, runs transactions, uses a custom type, a cursor and COPY, and
recovers from an error. The driver's program checks that no client sees another's state. This file
checks that no idle client keeps a server.
"""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.proxy.stage import Stage, staged
from tests.wait import WAIT_S, until_blocking

pytestmark = [pytest.mark.integration, pytest.mark.slow]

HERE = Path(__file__).parent / "drivers"
JDBC = "/usr/share/java/postgresql.jar"
GO = ["env", "GO111MODULE=off", "GOPATH=/usr/share/gocode", "go"]
DRIVERS = {
    "psycopg3.py": [sys.executable],
    "psycopg2_.py": ["/usr/bin/python3"],
    "asyncpg_.py": [sys.executable],
    "sqlalchemy_.py": [sys.executable],
    "django_.py": [sys.executable],
    "node.js": ["node"],
    "pq.go": [*GO, "run"],
    "dbd_pg.pl": ["perl"],
    "odbc.pl": ["perl"],
    "ruby.rb": ["ruby"],
    "php.php": ["php"],
    "Jdbc.java": ["java", "-Xshare:auto", "-XX:TieredStopAtLevel=1", "-cp", JDBC],
}
NEEDED = {
    "psycopg2_.py": ["/usr/bin/python3", "-c", "import psycopg2"],
    "node.js": ["node", "-e", "require('pg')"],
    "pq.go": [*GO, "list", "github.com/lib/pq"],
    "dbd_pg.pl": ["perl", "-e", "use DBD::Pg"],
    "odbc.pl": ["perl", "-e", "use DBD::ODBC; glob('/usr/lib/*/odbc/psqlodbcw.so') or exit 1"],
    "ruby.rb": ["ruby", "-e", "require 'pg'"],
    "php.php": ["php", "-r", "exit(extension_loaded('pdo_pgsql') ? 0 : 1);"],
    "Jdbc.java": ["java", "--list-modules"],
}
UNPACKED = Path(__file__).parents[3] / ".flightmode" / "node" / "usr"
NODE_PATH = f"/usr/share/nodejs:{UNPACKED}/share/nodejs:{UNPACKED}/lib/nodejs"


@pytest.fixture(scope="module")
def stage() -> Iterator[Stage]:
    with staged(databases={"*": {"pool_size": 2}}) as made:
        made.server.sql(
            "CREATE TYPE mood AS ENUM ('sad', 'happy')",
            "CREATE TYPE pair AS (a int, b text)",
            "CREATE TABLE seen (driver text, client int)",
        )
        yield made


def is_installed(driver: str) -> bool:
    try:
        return subprocess.run(
            NEEDED[driver], capture_output=True, env=os.environ | {"NODE_PATH": NODE_PATH}
        ).returncode == 0 and (driver != "Jdbc.java" or Path(JDBC).exists())
    except FileNotFoundError:
        return False


@pytest.mark.parametrize("driver", DRIVERS)
def test_twenty_clients_of_a_driver_share_two_servers(stage: Stage, driver: str):
    if driver in NEEDED and not is_installed(driver):
        pytest.skip("it is not installed; ./dev test --extended installs it")
    running = subprocess.Popen(
        [*DRIVERS[driver], str(HERE / driver), str(stage.proxy.port)],
        env=os.environ | {"NODE_PATH": NODE_PATH},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    with running, stage.console() as console:
        assert running.stdin is not None
        assert running.stdout is not None
        assert running.stderr is not None
        try:
            said = running.stdout.readline()
            assert said == "ready\n", running.stderr.read()[-3000:]
            assert len([row for row in console("SHOW CLIENTS") if row["state"] == "idle"]) >= 20

            def keeps() -> int:
                return sum(row["state"] == "active" for row in console("SHOW SERVERS"))

            until_blocking(keeps, "nobody keeps a server", equals=0)
            running.stdin.write("\n")
            running.stdin.flush()
            assert running.wait(WAIT_S) == 0
        finally:
            running.kill()
