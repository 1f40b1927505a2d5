"""A staging copy of the database, which applications may use and which can't affect the cluster.

The data is restored as production's system user, who has the storage's key.  Then the copy goes to
a user of its own, before the scrub file or any client runs in it.
"""

import asyncio
import os
import secrets
import shutil
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from flightmode import process
from flightmode.errors import DataDirModeUnsafe, MomentUnreachable, PostgresCommandFailed, RequestWrong
from flightmode.model.backups.staging_copy_record import HOME
from flightmode.parts.staging.postgres import (
    chown_and_empty_directory,
    demote_superuser_objects,
    remove_production_secrets,
    scrub,
    scrub_privilege_gain_check,
    scrub_role,
    scrub_untrusted_code_check,
    settings,
    undecided_tables,
)
from flightmode.parts.staging.postgres import demote_roles_grant_logins as roles
from flightmode.parts.staging.postgres.scrub_decisions import ScrubDecisions
from flightmode.postgres.datadir import relocate_tablespaces
from flightmode.postgres.datadir.system_identifier import change_system_identifier
from flightmode.postgres.restore.scratch_server import ScratchServer
from flightmode.postgres.settings import SUPERUSER, PostgresConfig, render_ident
from flightmode.postgres.sql.connection import fetch_rows, local_connection
from flightmode.postgres.sql.non_utf8_names import list_databases
from flightmode.postgres.system import durable_file_operations
from flightmode.postgres.system.os_user import look_up_staging_user
from flightmode.postgres.system.port_check import check_port_free
from flightmode.postgres.system.run_program import run_as_postgres
from flightmode.process.drop_root_file_rights import limit_thread_to_user
from flightmode.shell_template import sh

_STARTS_S: Final = 300
_ANSWER_S: Final = 60.0
_PASSWORD_BYTES: Final = 24
_WHILE_CLOSED: Final = (
    "-c autovacuum=off -c max_worker_processes=0 -c log_connections=on -c lc_messages=C -c log_min_messages=warning"
    " -c track_counts=on"
)
"""Only the scrub file may write.  The log must show which databases it enters, and the counters what it changes."""

_OPEN_ALL: Final = "UPDATE pg_database SET datallowconn = true WHERE NOT datallowconn RETURNING oid"
_CLOSE: Final = "UPDATE pg_database SET datallowconn = false WHERE oid = ANY (%s::oid[])"
_SIZE: Final = "SELECT sum(pg_database_size(oid))::bigint FROM pg_database"


@dataclass(frozen=True, slots=True)
class StagingContentOptions:
    """What the operator wants of a copy's content."""

    scrub: str | None = None
    """SQL that removes sensitive data before anybody can connect."""
    database: str | None = None
    """The database to scrub, if there are several."""
    roles: tuple[str, ...] = ()
    """Further roles that get the copy's password."""
    keep_real_data: bool = False
    """Whether the tables that no scrub file covers may keep their rows."""


@dataclass(frozen=True, slots=True)
class ReadyStagingCopy:
    """What the operator needs to know to use a copy."""

    password: str
    logins: roles.StagingLogins
    size: int
    notes: tuple[str, ...]
    """Sentences about what the copy lacks, compared with production."""


class StagingCopyBuilder:
    """Makes the copy below `room`."""

    def __init__(self, config: PostgresConfig, room: Path, user: str) -> None:
        """`config` is that of this node's own server.  `user` is the copy's system user."""
        self._own, self.room, self.user = config, room, user
        self.home = room / HOME
        self.scratch = ScratchServer(config, self.home, stays_in_room=True)

    @property
    def _restored_config(self) -> PostgresConfig:
        return self.scratch.config

    @property
    def _config(self) -> PostgresConfig:
        """The configuration of the copy as its own user.  Raises ConfigInvalid."""
        found = look_up_staging_user(self.user)
        return replace(self._restored_config, user=found.pw_name, uid=found.pw_uid, gid=found.pw_gid)

    def _run_as_owner[T](self, work: Callable[[], T]) -> T:
        """Work on the files of the copy with the rights of its user, who may have made links."""
        config = self._config
        with limit_thread_to_user(config.uid, config.gid):
            return work()

    async def check_preconditions(
        self, ports: Sequence[int], requests: StagingContentOptions, *, is_newest: bool
    ) -> None:
        """Check what can be checked before the long restore.  `is_newest`: the copy will have today's tables.

        Raises ConfigInvalid, DataModes, PostgresPortTaken, RequestWrong.
        """
        await self._check_user()
        for port in ports:
            check_port_free(self._own.host, port, on_all=self._own.behind_nat)
        if requests.roles:
            async with local_connection(self._own, within_s=_ANSWER_S) as link:
                await roles.check_logins(link, requests.roles)
        if requests.scrub is not None:
            decisions = ScrubDecisions.parse(requests.scrub)
            database = scrub.choose_database(await list_databases(self._own), requests.database)
            if is_newest and not requests.keep_real_data:
                await undecided_tables.refuse_unmentioned(self._own, database, decisions)
        elif not requests.keep_real_data:
            await undecided_tables.refuse_without_scrub(self._own)

    async def _check_user(self) -> None:
        config, above = self._config, self.room.parent
        if os.geteuid() not in (0, config.uid):
            text = f"only root can give the copy to its system user, {self.user}"
            raise RequestWrong(text, hint="sudo flightmode staging up --help")
        user = process.ProgramUser(config.uid, config.gid)
        for each in (*reversed(above.parents), above):
            if (await process.run_program(("/usr/bin/test", "-x", str(each)), {}, user=user)).status:
                text = f"the copy's system user, {self.user}, can't enter {each}"
                raise DataDirModeUnsafe(text, hint=sh(t"chmod o+x {each}"))

    def prepare_directory(self) -> None:
        """Create the directory for the restore, and delete what an earlier copy left."""
        self.remove()
        durable_file_operations.create_empty_directory(self._own, self.room)
        self.room.chmod(0o711)

    def remove(self) -> None:
        """End the copy's server, and delete all of it.  May be repeated.  Raises RequestWrong."""
        if not can_delete_copy(self.home):
            text = f"only root can delete the copy, because it belongs to {self.user}"
            raise RequestWrong(text, hint="sudo flightmode staging down --help")
        remove_copy(self.room)

    def read_log_tail(self) -> str:
        """Return the end of the copy's log, to append to an error message."""
        log = self.home / "log"
        if log.is_symlink() or not log.is_file():
            return ""
        said = self._run_as_owner(log.read_bytes).decode(errors="replace")
        return f". Its log says: {said[-1000:].strip()}"

    async def build_copy(
        self, requests: StagingContentOptions, also: Collection[str], port: int, certificate: Mapping[str, bytes]
    ) -> ReadyStagingCopy:
        """Turn the running, restored server into a stopped copy that will accept clients.

        The roles in `also` get the password if they exist.  After a failure the caller must delete
        the copy.  Raises RequestWrong, PostgresError.
        """
        kept, lost = await remove_production_secrets.read_safe_settings(self._restored_config)
        await self._restart_isolated(kept)
        config, password = self._config, secrets.token_urlsafe(_PASSWORD_BYTES)
        theirs = await list_databases(config)
        async with local_connection(config, within_s=_ANSWER_S) as link:
            closed = [oid for (oid,) in await fetch_rows(link, _OPEN_ALL, within_s=None)]
            for database in await list_databases(config, templates=True):
                await remove_production_secrets.run_psql_script(config, database, remove_production_secrets.NO_PREPARED)
            losers = await roles.revoke_superuser_access(link)
            await fetch_rows(link, demote_superuser_objects.CREATE_OWNER, within_s=None)
        # This comes first: the scrub file, and the code that it fires, could use those rights too.
        demoted = set[tuple[str, str]]()
        for database in await list_databases(config, templates=True):
            demoted |= await demote_superuser_objects.demote_objects(config, database)
            await remove_production_secrets.remove_database_secrets(config, database)
        lost |= await remove_production_secrets.remove_global_secrets(config)
        notes = _format_note("these settings may be secret, and were removed", sorted(lost))
        if requests.scrub is not None:
            first = scrub.choose_database(theirs, requests.database)
            notes += await self._scrub(requests.scrub, first, keep_real_data=requests.keep_real_data)
        for database in await list_databases(config, templates=True):
            demoted |= await demote_superuser_objects.stop_unchecked_calls(config, database)
            last = roles.NO_FILE_FUNCTIONS + remove_production_secrets.OLD_ROWS
            await remove_production_secrets.run_psql_script(config, database, last)
        for kind, told in demote_superuser_objects.NOTES.items():
            notes += _format_note(told, sorted(name for each, name in demoted if each == kind))
        async with local_connection(config, within_s=_ANSWER_S) as link:
            await fetch_rows(link, _CLOSE, (closed,), within_s=None)
            told = "these roles lost their membership in a superuser, or their access to files"
            notes += _format_note(told, sorted({*losers, *await roles.revoke_superuser_access(link)}))
            logins = await roles.grant_logins(link, password, (*requests.roles, *also))
            await fetch_rows(link, remove_production_secrets.OLD_SHARED_ROWS, within_s=None)
            ((size,),) = await fetch_rows(link, _SIZE, within_s=None)
        await _stop_server(config)
        # This deletes all WAL, which has the old rows.
        await run_as_postgres(config, (str(config.bin_dir / "pg_resetwal"), f"--pgdata={config.data_dir}"))
        await asyncio.to_thread(self._run_as_owner, lambda: self._configure_for_clients(kept, port, certificate))
        if config.uid == self._own.uid:
            notes.append(
                f"the copy runs as production's system user, {self.user}, because of "
                "postgres.staging_user. A superuser of the copy can take over production"
            )
        return ReadyStagingCopy(password, logins, int(size), tuple(notes))

    async def _restart_isolated(self, kept: Mapping[str, str]) -> None:
        """Restart the restored server with its own identifier, settings and system user."""
        await _stop_server(self._restored_config)
        await change_system_identifier(self._restored_config)
        await asyncio.to_thread(self._transfer_to_copy_user, kept)
        config, log = self._config, self.home / "log"
        start = ("start", "-w", f"-t{_STARTS_S}", f"-l{log}", f"-D{config.data_dir}")
        try:
            await run_as_postgres(config, (str(config.bin_dir / "pg_ctl"), *start, "-o", _WHILE_CLOSED))
        except PostgresCommandFailed as failure:
            said = await asyncio.to_thread(self.read_log_tail)
            raise PostgresCommandFailed(f"{failure.message}{said}") from None

    def _transfer_to_copy_user(self, kept: Mapping[str, str]) -> None:
        config = self._config
        for place in relocate_tablespaces.read_tablespace_dirs(config.data_dir).values():
            if not place.resolve().is_relative_to(self.home.resolve()):
                text = f"the tablespace at {place} is newer than the backup: take a backup first"
                raise MomentUnreachable(text, hint="flightmode backup now")
        chown_and_empty_directory.keep_only_data(config.data_dir)
        if config.uid != self._own.uid:
            chown_and_empty_directory.change_owner(self.home, self._own.uid, config.uid, config.gid)
        values, users = ({**kept, **settings.local_only_settings(self.home, config.port)}, render_ident(config))
        with limit_thread_to_user(config.uid, config.gid):
            self._write_config_files(values, (scrub_role.RULE,), users)
            durable_file_operations.write_durably(config, self.home / "log", "")

    async def _scrub(self, statements: str, database: str, *, keep_real_data: bool) -> list[str]:
        """Scrub the databases that the file enters, and drop the others.  Return notes."""
        config = self._config
        suspects = await scrub_untrusted_code_check.list_untrusted_code(config)
        before = await scrub_privilege_gain_check.take_snapshot(config)
        tables_before = await undecided_tables.read_copy_tables(config, await list_databases(config, templates=True))
        await scrub.run_scrub_file(config, database, statements)
        log = await asyncio.to_thread(self._run_as_owner, (self.home / "log").read_bytes)
        views = list[str]()
        scrubbed = list[str]()
        dropped = list[str]()
        for each in await list_databases(config, templates=True):
            if scrub.has_logged_connection(log, each):
                await scrub_untrusted_code_check.refuse_if_untrusted_ran(config, each, suspects)
                views += await scrub.erase_traces(config, each)
                scrubbed.append(each)
            elif await scrub.drop_if_it_has_data(config, each):
                dropped.append(each)
        await scrub_privilege_gain_check.refuse_gained_rights(config, before, statements)
        await scrub_role.revoke_scrub_rights(config)
        if not keep_real_data:
            tables = await undecided_tables.read_copy_tables(config, scrubbed)
            undecided_tables.refuse_undecided(ScrubDecisions.parse(statements), tables_before, tables)
        left_out = "the --scrub file has no \\c to these databases, so their data was left out"
        return _format_note("these materialized views are empty", views) + _format_note(left_out, dropped)

    def _configure_for_clients(self, kept: Mapping[str, str], port: int, certificate: Mapping[str, bytes]) -> None:
        config = self._config
        chown_and_empty_directory.delete_statement_stats(config.data_dir)
        # The log may quote rows, and the scrub file's passwords.
        durable_file_operations.remove(self.home / "log")
        for name, content in certificate.items():
            durable_file_operations.write_durably(config, self.home / name, content.decode())
        ours = settings.client_access_settings(self.home, "*" if self._own.behind_nat else self._own.host, port)
        # The copy's own user is no longer let in: a dblink to the socket would be a superuser.
        only_root = f"flightmode root {SUPERUSER}\n"
        self._write_config_files({**kept, **ours}, settings.derive_hba_rules(self._own.hba), only_root)

    def _write_config_files(self, values: Mapping[str, str], rules: Sequence[str], users: str) -> None:
        config = self._config
        hba = "\n".join([settings.LOCAL_RULE, *rules, ""])
        durable_file_operations.write_durably(
            config, config.data_dir / "postgresql.conf", settings.render_postgresql_conf(values)
        )
        durable_file_operations.write_durably(config, config.data_dir / "pg_hba.conf", hba)
        durable_file_operations.write_durably(config, config.data_dir / "pg_ident.conf", users)

    async def write_file(self, name: str, text: str) -> None:
        """Write a file into the copy's directory.  It is deleted with the copy."""
        config, path = self._config, self.home / name
        await asyncio.to_thread(self._run_as_owner, lambda: durable_file_operations.write_durably(config, path, text))


def remove_copy(room: Path) -> None:
    """End the server of the copy below `room`, and delete the copy.  Raises OSError.

    Only root and the copy's owner can do that.  For others the owner must have emptied it.
    """
    if not room.exists():
        return
    home = room / HOME
    if can_delete_copy(home):
        chown_and_empty_directory.empty_as_owner(home)
    if home.exists():
        home.rmdir()
    shutil.rmtree(room)


def can_delete_copy(home: Path) -> bool:
    """Whether this process can delete the copy's files, or there are none."""
    return not home.exists() or os.geteuid() in (0, home.stat().st_uid)


async def _stop_server(config: PostgresConfig) -> None:
    stop = ("stop", "-w", "-mfast", f"-t{_STARTS_S}", f"-D{config.data_dir}")
    await run_as_postgres(config, (str(config.bin_dir / "pg_ctl"), *stop))


def _format_note(what: str, names: Sequence[str]) -> list[str]:
    return [f"{what}: {', '.join(map(repr, names))}"] if names else []
