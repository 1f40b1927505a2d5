"""The setup that `test_hold.py` shares with other tests."""

import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import psycopg
from psycopg.rows import dict_row

from bench.harness.postgres_servers import HOST, Server
from bench.pooling.proxy_peers import Flightmode, Front
from tests.integration.server_dirs import room
from tests.wait import NEVER_S, WAIT_S, until_blocking

Connection = psycopg.AsyncConnection[tuple[object, ...]]

TABLES = (
    "CREATE TABLE told (who text)",
    "CREATE TABLE big AS SELECT n FROM generate_series(1, 8000) AS s(n)",
    "ANALYZE big",
)
SLOW_VIEW = (
    "CREATE VIEW slow AS SELECT n FROM big, pg_sleep(CASE inet_server_port() WHEN {port} THEN {sleep_s} ELSE 0 END)"
)
"""A view that hangs on the server with this port, and answers at once on the other one."""
POOL = 5
"""The number of clients in `IN_FLIGHT`, so that one more client has to wait."""


@dataclass
class Stage:
    """Two servers and the proxy in front of them."""

    servers: dict[str, Server]
    proxy: Flightmode

    async def connect(self) -> Connection:
        return await psycopg.AsyncConnection.connect(
            host=HOST,
            port=self.proxy.port,
            user="postgres",
            dbname="postgres",
            sslmode="disable",
            autocommit=True,
            prepare_threshold=None,
            connect_timeout=WAIT_S,
            application_name="mine",
        )

    def kill(self) -> None:
        self.servers["ams"].kill()

    def vanish(self) -> None:
        """Freeze the primary. Its kernel still acknowledges data, but no process answers."""
        data = self.servers["ams"].data
        frozen: list[int] = []
        while new := [pid for pid in _pids_of(data) if pid not in frozen]:
            for pid in new:
                # A process that has exited meanwhile is silent too.
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGSTOP)
                    frozen.append(pid)
        assert frozen

    def asked(self, console: str) -> list[dict[str, object]]:
        """Run a command at the proxy's console, and return its rows."""
        with psycopg.connect(
            host=str(self.proxy.base),
            port=1,
            user="ops",
            dbname="flightmode",
            autocommit=True,
            row_factory=dict_row,
        ) as connection:
            return connection.execute(console.encode()).fetchall()

    def waiting(self) -> int:
        return sum(int(str(pool["cl_waiting"])) for pool in self.asked("SHOW POOLS"))

    def open_at(self, node: str) -> int:
        return sum(server["node"] == node for server in self.asked("SHOW SERVERS"))

    def hand_over(self) -> None:
        """Tell the proxy first, and then stop the primary, as a planned switchover does."""
        self.proxy.no_primary()
        self.servers["ams"].stop()

    def promote(self) -> None:
        self.servers["fra"].promote()
        self.proxy.primary("fra")

    def promote_whole(self) -> None:
        """Tell the proxy only after the promotion, which may outlast a short `hold_for_s`."""
        self.servers["fra"].promote()
        until_blocking(lambda: not self.servers["fra"].in_recovery, "it takes writes")
        self.proxy.primary("fra")

    def counted(self, who: str) -> int:
        with self.servers["fra"].connect() as connection:
            row = connection.execute("SELECT count(*) FROM told WHERE who = %s", (who,)).fetchone()
        assert row is not None
        return int(str(row[0]))

    def running(self, text: str, name: str = "ams") -> int:
        with self.servers[name].connect() as connection:
            row = connection.execute(
                "SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query LIKE %s"
                " AND backend_type = 'client backend' AND pid <> pg_backend_pid()",
                (f"{text}%",),
            ).fetchone()
        assert row is not None
        return int(str(row[0]))

    def unconfirmed(self, name: str = "ams") -> int:
        """Count the commits that wait for the standby."""
        with self.servers[name].connect() as connection:
            row = connection.execute("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'").fetchone()
        assert row is not None
        return int(str(row[0]))


def _pids_of(data: Path) -> list[int]:
    """List a server's processes by pid. The postmaster is usually first, so it stops forking."""
    pids = sorted(int(entry.name) for entry in Path("/proc").iterdir() if entry.name.isdigit())
    return [pid for pid in pids if _data_of(pid) == data]


def _data_of(pid: int) -> Path | None:
    """Return the working directory of a PostgreSQL process, which is its data directory."""
    try:
        if (Path("/proc") / str(pid) / "comm").read_text().strip() != "postgres":
            return None
        return Path(os.readlink(f"/proc/{pid}/cwd"))
    except FileNotFoundError, ProcessLookupError, PermissionError:
        # readlink fails with EACCES if the process goes away during the call.
        return None


@contextmanager
def stage(**times: float) -> Iterator[Stage]:
    with room("fm-hold-") as base, ExitStack() as stack:
        servers = {name: Server(base, name) for name in ("ams", "fra")}
        for server in servers.values():
            stack.callback(server.kill)
        servers["ams"].create()
        servers["ams"].start()
        servers["ams"].sql(*TABLES, SLOW_VIEW.format(port=servers["ams"].port, sleep_s=NEVER_S))
        servers["fra"].copy(servers["ams"])
        # On ams, a commit with synchronous_commit = on waits for a standby that never comes.
        servers["ams"].sql("ALTER SYSTEM SET synchronous_standby_names = 'nobody'", "SELECT pg_reload_conf()")
        servers["fra"].start()
        ports = {name: server.port for name, server in servers.items()}
        front = Front(base, ports, "ams", pool_size=POOL, secrets={"postgres": ""})
        proxy = Flightmode(front, times={"hold_for_s": NEVER_S, "query_wait_s": 0, **times})
        proxy.changed["admin"] = {"unix": str(proxy.base / ".s.PGSQL.1"), "users": ["ops"]}
        stack.callback(proxy.stop)
        proxy.start()
        yield Stage(servers, proxy)
