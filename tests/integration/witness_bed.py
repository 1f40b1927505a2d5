"""A witness for the servers of a `Machine`: the real store, and the real sender beside a primary."""

import json
import os
import shutil
import subprocess

from bench.harness.ports import free_port
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.pki import CertificateAuthority
from flightmode.witness_wal.fetch import find_program
from tests.integration.postgres_server import HOST, MEMBERS, Machine, Node
from tests.wait import WAIT_S, until

_FLUSHED = "SELECT 1 FROM pg_stat_replication WHERE application_name = 'flightmode_wit' AND flush_lsn >= %s::pg_lsn"


class WalWitness:
    """Starts the store.  `close` ends all of its processes."""

    def __init__(self, machine: Machine) -> None:
        self._machine, self._home, self._port = machine, machine.base / "wit", free_port()
        self.secret_file = self._home / "secret"
        (self._home / "wal").mkdir(parents=True)
        self.secret_file.write_text("a secret of the database nodes")
        authority = CertificateAuthority.create("test")
        for name in (*MEMBERS, "wit"):
            authority.issue_node(name, [HOST]).save(self._home / name, "node")
        # PostgreSQL's user may have no access to the directory of the build.
        self._program = shutil.copy(find_program(), self._home)
        for path in (self._home, *self._home.rglob("*")):
            machine._own(path)
        nodes = (word for name in MEMBERS for word in ("--node", name))
        self.store = self._spawn("serve", *self.source("wit"), "--store-dir", str(self._home / "wal"), *nodes)
        self._sender: subprocess.Popen[bytes] | None = None

    def source(self, node: str) -> list[str]:
        """Return the arguments with which this node reads the witness."""
        return ["--host", HOST, "--port", str(self._port), "--tls-dir", str(self._home / node)]

    def _spawn(self, *arguments: str) -> subprocess.Popen[bytes]:
        user = self._machine.user.pw_uid if os.geteuid() == 0 else None
        return subprocess.Popen([self._program, *arguments], user=user)

    async def copy_from(self, primary: Node, term: int, keep_from: Lsn = NOWHERE) -> None:
        """Send this primary's WAL from now on.  By default it begins with the segment that is being written."""
        self.stop_copying()
        config, order = primary.config, self._home / "order.json"
        begin = keep_from or (await primary.observe()).position
        target = {"term": term, "host": HOST, "port": self._port, "application_name": "flightmode_wit"}
        order.write_text(json.dumps({**target, "keep_from": int(begin), "is_awaited": True}))
        self._machine._own(order)
        self._sender = self._spawn(
            *("send", "--socket", str(config.socket_dir / f".s.PGSQL.{config.port}")),
            *("--user", "flightmode_replication", "--tls-dir", str(self._home / config.name)),
            *("--secret-file", str(self.secret_file), "--order-file", str(order)),
            *("--report-file", str(self._home / "report.json")),
        )
        await self.catch_up(primary)

    async def catch_up(self, primary: Node) -> None:
        """Wait until the witness has flushed all that this primary has."""
        position = str((await primary.observe()).position)
        await until(lambda: primary.sql(_FLUSHED, position), f"the witness has {position}")

    def stop_copying(self) -> None:
        if self._sender is not None:
            self._sender.kill()
            self._sender.wait(WAIT_S)

    def close(self) -> None:
        self.stop_copying()
        self.store.kill()
        self.store.wait(WAIT_S)
