"""A staging copy of the database, which applications may use and which can't affect the cluster.

Until `make_ready`, it listens only on a socket in its directory.  It archives nothing, follows no
server, and knows none of the cluster's passwords.
"""

import asyncio
import os
import re
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from flightmode.errors import PostgresCommandFailed, RequestWrong
from flightmode.postgres.datadir.system_identifier import change_identity
from flightmode.postgres.restore.server import Scratch, overrule
from flightmode.postgres.settings import SUPERUSER, PostgresConfig
from flightmode.postgres.sql.connection import HOME, fetch, local
from flightmode.postgres.sql.encoding import UNREADABLE
from flightmode.postgres.sql.raw_names import databases, entering
from flightmode.postgres.system import files, postmaster
from flightmode.postgres.system.port_check import check_port_free
from flightmode.postgres.system.run import run

_STARTS_S: Final = 300
_ACT_S: Final = 60.0
_PASSWORD_BYTES: Final = 24

_FORGET: Final = """
DO $$ DECLARE one record; BEGIN
  FOR one IN SELECT s.subname FROM pg_subscription AS s JOIN pg_database AS d ON d.oid = s.subdbid
    WHERE d.datname = current_database()
  LOOP
    EXECUTE format('ALTER SUBSCRIPTION %I DISABLE', one.subname);
    EXECUTE format('ALTER SUBSCRIPTION %I SET (slot_name = NONE)', one.subname);
    EXECUTE format('DROP SUBSCRIPTION %I', one.subname);
  END LOOP;
  FOR one IN SELECT srvname, usename FROM pg_user_mappings LOOP
    EXECUTE format('DROP USER MAPPING FOR %I SERVER %I', one.usename, one.srvname);
  END LOOP;
END $$
"""
"""Drops subscriptions and user mappings.  Names are looked up on the server, because they may not
be valid text."""
_NO_PASSWORDS: Final = "UPDATE pg_authid SET rolpassword = NULL WHERE rolpassword IS NOT NULL"
_PASSWORD: Final = "UPDATE pg_authid SET rolpassword = %s WHERE oid = %s"
_USERS: Final = """
SELECT oid, rolname, rolpassword FROM pg_authid
WHERE rolcanlogin AND NOT rolsuper AND NOT starts_with(rolname, 'flightmode_')
"""
_SIZE: Final = "SELECT sum(pg_database_size(oid))::bigint FROM pg_database"
_OWNED: Final = """
SELECT namesend(datname), namesend(pg_get_userbyid(datdba)) FROM pg_database
WHERE datallowconn AND NOT datistemplate AND datname <> 'postgres' ORDER BY datname
"""


@dataclass(frozen=True, slots=True)
class Ready:
    """What the operator needs to know to use a copy."""

    password: str
    databases: tuple[tuple[str, str], ...]
    """Each database with its owner.  The names are raw bytes, decoded like file names."""
    size: int
    secrets: dict[str, str]
    """For each login role: its password, or the verifier if the scrub script has set a password."""


class Staging:
    """The copy below `room`, and its server."""

    def __init__(self, config: PostgresConfig, room: Path) -> None:
        """`config` is that of this node's own server, whose programs and system user are reused."""
        self._own = config
        self.room = room
        self.scratch = Scratch(config, room)
        self._config = replace(config, data_dir=room / "data", socket_dir=room)

    async def check_before(
        self, ports: Sequence[int], database: str | None, *, scrubs: bool
    ) -> None:
        """Check ports and database name before the long restore.

        Raises PostgresPortTaken, RequestWrong.
        """
        for port in ports:
            check_port_free(self._own.host, port)
        if scrubs:
            chosen(await databases(self._own), database)

    async def part(self) -> None:
        """Make the stopped copy independent of the cluster, and start it without network access.

        Drops subscriptions and user mappings, through which it could act on production's remote
        servers.  Also removes the passwords of all roles.
        """
        await change_identity(self._config)
        await self.scratch.start()
        for database in await databases(self._config):
            ours = entering(self._config, database, as_ours=True)
            await run(self._config, (*self._psql, ours, f"-c{_FORGET}"))
        async with local(self._config) as link:
            await fetch(link, _NO_PASSWORDS, within_s=_ACT_S)

    @property
    def _psql(self) -> tuple[str, ...]:
        return (str(self._own.bin_dir / "psql"), "-Xq", "-vON_ERROR_STOP=1")

    async def scrub(self, statements: str, database: str | None) -> None:
        """Run the scrub script with psql, as the superuser.

        Raises RequestWrong if a statement fails.
        """
        name = chosen(await databases(self._config), database)
        path = self.room / "scrub.sql"
        await asyncio.to_thread(files.write, self._config, path, statements)
        try:
            await run(self._config, (*self._psql, entering(self._config, name), f"-f{path}"))
        except PostgresCommandFailed as failure:
            said = re.sub(rf"psql:{re.escape(str(path))}:(\d+): ", r"line \1: ", failure.message)
            text = f"the --scrub file failed, and the copy was deleted: {said}"
            raise RequestWrong(text, hint="flightmode staging up --help") from None

    async def make_ready(self, port: int, certificate: Mapping[str, bytes]) -> Ready:
        """Set passwords, stop the server, and configure it to accept clients over TLS.

        Every login role except superusers gets the same new password,
        unless the scrub script has set one.
        """
        password = secrets.token_urlsafe(_PASSWORD_BYTES)
        async with local(self._config) as link:
            known = dict[str, str]()
            for oid, role, secret in await fetch(link, _USERS, within_s=_ACT_S):
                if UNREADABLE not in role:
                    known[role] = secret or password
                if secret is None:
                    # The role name can be empty: only md5 hashes it with the password.
                    made = link.pgconn.encrypt_password(password.encode(), b"", b"scram-sha-256")
                    await fetch(link, _PASSWORD, (made.decode(), oid), within_s=_ACT_S)
            owned = await fetch(link, _OWNED, within_s=_ACT_S)
            ((size,),) = await fetch(link, _SIZE, within_s=_ACT_S)
        await self.stop()
        await asyncio.to_thread(self._configure, port, certificate)
        theirs = tuple((os.fsdecode(name), os.fsdecode(owner)) for name, owner in owned)
        return Ready(password, theirs, int(size), known)

    async def put(self, name: str, text: str) -> None:
        """Write a file into the copy's directory.  It is deleted with the copy."""
        await asyncio.to_thread(files.write, self._config, self.room / name, text)

    def _configure(self, port: int, certificate: Mapping[str, bytes]) -> None:
        config = self._config
        files.remove(self.room / "scrub.sql")
        for name, content in certificate.items():
            files.write(config, self.room / name, content.decode())
        rules = [f"local all {SUPERUSER} peer map=flightmode", *admitted(self._own.hba)]
        files.write(config, self.room / "hba", "\n".join([*rules, ""]))
        settings = {
            "listen_addresses": self._own.host,
            "port": str(port),
            "ssl": "on",
            "ssl_ca_file": "",
            "ssl_crl_file": "",
            "ssl_crl_dir": "",
            "ssl_cert_file": str(self.room / "server.crt"),
            "ssl_key_file": str(self.room / "server.key"),
            "restore_command": "",
            "archive_timeout": "0",
            "max_wal_senders": "0",
            "wal_keep_size": "0",
            "max_wal_size": "256MB",
            "restart_after_crash": "on",
            "cluster_name": "staging",
        }
        overrule(config, settings)

    # ---------------------------------------------------------------- its life

    async def remove(self) -> None:
        """Stop it, and delete all of it.  May be repeated."""
        await self.scratch.remove()

    def lives(self) -> bool:
        return postmaster.lives(self._config)

    async def start(self) -> None:
        """Start the server with its current settings.  Raises PostgresCommandFailed."""
        await asyncio.to_thread(postmaster.forget_dead, self._config)
        where = (f"-l{self.room / 'log'}", f"-D{self._config.data_dir}")
        await run(self._config, (self._pg_ctl, "start", "-w", f"-t{_STARTS_S}", *where))

    async def stop(self) -> None:
        """Stop the server without waiting for clients."""
        stop = ("stop", "-w", "-mfast", f"-t{_STARTS_S}", f"-D{self._config.data_dir}")
        await run(self._config, (self._pg_ctl, *stop))

    @property
    def _pg_ctl(self) -> str:
        return str(self._own.bin_dir / "pg_ctl")


def admitted(hba: Sequence[str]) -> list[str]:
    """Derive the copy's access rules from the cluster's:
    the same clients, but always with TLS and a password."""
    found = []
    for line in hba:
        kind, _, rest = line.partition(" ")
        who, _, method = rest.rpartition(" ")
        if kind != "local":
            how = "reject" if method == "reject" else "scram-sha-256"
            found.append(f"{'host' if method == 'reject' else 'hostssl'} {who} {how}")
    return found


def chosen(names: Sequence[str], wanted: str | None) -> str:
    """Return the database to scrub.  Raises RequestWrong if it is unknown or ambiguous."""
    if wanted is not None:
        if wanted in names:
            return wanted
        text = f"there is no database {wanted!r}; the databases are: {', '.join(names)}"
        raise RequestWrong(text, hint="flightmode staging up --help")
    theirs = [name for name in names if name != HOME]
    if len(theirs) > 1:
        text = f"several databases exist: choose one to scrub with --database: {', '.join(theirs)}"
        raise RequestWrong(text, hint="flightmode staging up --help")
    return theirs[0] if theirs else HOME
