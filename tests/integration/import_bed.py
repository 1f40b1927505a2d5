"""A source on which we are no superuser, for the tests and the bench of `flightmode import`."""

import os
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import quote

import psycopg
import tomlkit

from bench.harness.postgres_servers import BIN, Server, give, room
from flightmode.model.hosts.host_process_releases import RELEASE_PYTHON
from flightmode.operations.local.cluster_dir import load_cluster_dir, read_config_text
from flightmode.pki import CertificateAuthority, write_private
from flightmode.provision.desired.desired_state import ETC
from tests.integration.ssh_server import ssh_server

PASSWORD = "s3cr'et \\pass@word/"
_SETTINGS = """
wal_level = {wal_level}
password_encryption = 'scram-sha-256'
ssl = on
ssl_cert_file = '{tls}/node.crt'
ssl_key_file = '{tls}/node.key'
synchronous_commit = on
"""
_HBA = "host all postgres 127.0.0.0/8 trust\nhostssl all all 127.0.0.0/8 scram-sha-256\n"


@dataclass(frozen=True)
class Managed:
    """The database `legacy`, which the role `customer` owns.  It may only log in with TLS."""

    server: Server

    @property
    def url(self) -> str:
        return f"postgres://customer@127.0.0.1:{self.server.port}/legacy"

    @property
    def url_with_password(self) -> str:
        return self.url.replace("@", f":{quote(PASSWORD, safe='')}@")

    def sql(self, script: str, *, superuser: bool = False) -> list[tuple[Any, ...]]:
        link = (
            self.server.connect(dbname="legacy", client_encoding="UTF8")
            if superuser
            else psycopg.connect(self.url_with_password, autocommit=True, client_encoding="UTF8")
        )
        with link:
            cursor = link.execute(script.encode())
            return cursor.fetchall() if cursor.description else []

    def leftovers(self) -> list[tuple[Any, ...]]:
        """The slots and publications."""
        return self.sql("SELECT slot_name FROM pg_replication_slots UNION ALL SELECT pubname FROM pg_publication")


def _certificate(tls: Path) -> None:
    CertificateAuthority.create("source").issue_node("source", ["127.0.0.1"]).save(tls, "node")
    for path in (tls, *tls.iterdir()):
        give(path)


@contextmanager
def managed(
    options: str = "ENCODING UTF8 LC_COLLATE 'C.UTF-8' LC_CTYPE 'C.UTF-8'",
    bin_dir: Path = BIN,
    wal_level: str = "logical",
) -> Iterator[Managed]:
    """Run the source.  `options` are those of its CREATE DATABASE."""
    with room("fm-source-") as base:
        _certificate(base / "tls")
        server = Server(
            base, "source", settings=_SETTINGS.format(tls=base / "tls", wal_level=wal_level), bin_dir=bin_dir
        )
        server.create()
        (server.data / "pg_hba.conf").write_text(_HBA)
        server.start()
        try:
            quoted = PASSWORD.replace("'", "''")
            server.sql(
                f"CREATE ROLE customer LOGIN REPLICATION PASSWORD '{quoted}'",
                f"CREATE DATABASE legacy OWNER customer TEMPLATE template0 {options}",
            )
            yield Managed(server)
        finally:
            server.stop(immediate=True)


@asynccontextmanager
async def over_ssh(path: Path) -> AsyncIterator[None]:
    """Give the nodes of the operator's toml an SSH server, and declare the database `shop`."""
    home = path.parent
    # The checkout may be root's own, so the worker must still read it as another user.
    reads_all = "setpriv --securebits=+no_setuid_fixup " if os.geteuid() == 0 else ""

    def rewritten(line: str) -> str:
        return line.replace(RELEASE_PYTHON, reads_all + sys.executable).replace(ETC, str(home))

    hosts = [each.host for each in load_cluster_dir(path).config.nodes.values()]
    async with ssh_server(home / "key", rewritten, hosts) as port:
        toml = tomlkit.parse(read_config_text(path))
        toml["provision"] = {"ssh_port": port, "ssh_key": str(home / "key")}
        toml["databases"] = {"shop": {}}
        write_private(path, tomlkit.dumps(toml))
        yield
