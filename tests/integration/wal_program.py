"""A real `flightmode-wal` store and sender beside plain PostgreSQL servers."""

import json
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from bench.harness.ports import free_port
from bench.harness.postgres_servers import HOST, Server
from flightmode.model.wal.lsn import Lsn
from flightmode.pki.authority import CertificateAuthority
from flightmode.witness_wal.fetch import find_program
from tests.integration.postgres_server import FLAVOURS, need
from tests.integration.server_dirs import room
from tests.wait import until_blocking

NAME = "flightmode_wit"
ROW = f"FROM pg_stat_replication WHERE application_name = '{NAME}'"


def read_value(server: Server, sql: str) -> Any:
    with server.connect() as direct:
        return next((row[0] for row in direct.execute(sql.encode())), None)


class WalRig:
    """Starts the processes, and kills them in the end."""

    def __init__(self, base: Path, stack: ExitStack, major: str) -> None:
        self.base, self._stack, self._major = base, stack, major
        self.port, self.store_dir, self.secret = free_port(), base / "store", base / "secret"
        self.store_dir.mkdir()
        self.secret.write_text("the secret\n")
        authority = CertificateAuthority.create("shop")
        for name in ("ams", "wit"):
            authority.issue_node(name, [HOST]).save(base / f"{name}-tls", "node")
        self.ams = self.add_server("ams")
        self.ams.create()
        with (self.ams.data / "pg_hba.conf").open("a") as rules:
            rules.write("local replication all trust\n")
        self.ams.start()
        self.ams.sql("CREATE TABLE orders (item text)")
        self.store = self.start_store()
        self.sender = self.start_sender(self.ams)

    def add_server(self, name: str) -> Server:
        server = Server(self.base, name, settings="shared_buffers = '16MB'\n", bin_dir=FLAVOURS[self._major].bin_dir)
        self._stack.callback(server.kill)
        return server

    def _start(self, verb: str, *arguments: object) -> subprocess.Popen[bytes]:
        with (self.base / f"{verb}.log").open("ab") as log:
            process = subprocess.Popen([find_program(), verb, *map(str, arguments)], stderr=log)
        self._stack.callback(kill_process, process)
        return process

    def start_store(self, *more: object) -> subprocess.Popen[bytes]:
        place = ("--host", HOST, "--port", self.port, "--tls-dir", self.base / "wit-tls")
        return self._start("serve", *place, "--store-dir", self.store_dir, "--node", "ams", *more)

    def start_sender(self, server: Server) -> subprocess.Popen[bytes]:
        login = ("--socket", self.base / f".s.PGSQL.{server.port}", "--user", "postgres")
        files = ("--order-file", self.base / "order.json", "--report-file", self.base / "report.json")
        return self._start("send", *login, "--tls-dir", self.base / "ams-tls", "--secret-file", self.secret, *files)

    def write_order(self, server: Server, term: int = 1, keep_from: int | None = None) -> None:
        keep_from = read_position(server) if keep_from is None else keep_from
        order = {"term": term, "host": HOST, "port": self.port, "application_name": NAME}
        draft = self.base / "order.draft"
        draft.write_text(json.dumps(order | {"keep_from": keep_from, "is_awaited": True}))
        draft.replace(self.base / "order.json")

    def read_problem(self) -> str:
        report = self.base / "report.json"
        return (report.exists() and json.loads(report.read_text())["problem"]) or ""

    def await_flush(self, server: Server) -> Lsn:
        """Wait until the witness has all of the server's WAL, and return that position."""
        end = read_position(server)
        until_blocking(lambda: read_value(server, f"SELECT flush_lsn >= '{end}' {ROW}"), "the witness has the WAL")
        return end

    def source(self, node: str = "ams") -> list[str]:
        return ["--host", HOST, "--port", str(self.port), "--tls-dir", str(self.base / f"{node}-tls")]

    def list_logs(self) -> list[dict[str, Any]]:
        listed = subprocess.run([find_program(), "list", *self.source()], capture_output=True, check=True)
        return json.loads(listed.stdout)["logs"]

    def freeze_store(self) -> None:
        self.store.send_signal(signal.SIGSTOP)


def read_position(server: Server) -> Lsn:
    return Lsn.parse(read_value(server, "SELECT pg_current_wal_flush_lsn()::text"))


def kill_process(process: subprocess.Popen[bytes]) -> None:
    process.kill()
    process.wait()


@contextmanager
def start_wal_rig(major: str) -> Iterator[WalRig]:
    need(major)
    with room("fm-wal-") as base, ExitStack() as stack:
        yield WalRig(base, stack, major)
