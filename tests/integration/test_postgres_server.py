"""`PostgresServer` on one real server: initdb, start, roles, access rules and settings."""

import asyncio
import os
import time
from dataclasses import replace
from typing import Final

import psycopg
import pytest
from psycopg import sql

from flightmode.errors import DataDirModeUnsafe, DataDirNotEmpty, ServerRefusedConnection, SettingsRefused
from flightmode.model.postgres.postgres_state import PostgresRole, PostgresRunState
from flightmode.model.wal.lsn import NOWHERE
from flightmode.postgres import settings
from flightmode.postgres.port import QUIET_S
from flightmode.postgres.server import PostgresServer
from flightmode.postgres.sql import connection as connections
from flightmode.postgres.sql import wait_for_open_transactions as settling
from flightmode.postgres.system import durable_file_operations
from flightmode.provision.rollout.postgres_restart_order import DIRECTIONS
from tests.integration.postgres_server import Machine, Node
from tests.wait import NEVER_S, WAIT_S, also_timed, until

pytestmark = pytest.mark.integration


async def test_a_new_server_is_made_started_and_prepared(machine: Machine) -> None:
    ams = machine.node("ams")
    assert (await ams.observe()).run is PostgresRunState.ABSENT
    await ams.server.initdb()
    stopped = await ams.observe()
    assert (stopped.run, stopped.data and stopped.data.is_cleanly_shut_down) == (
        PostgresRunState.STOPPED,
        True,
    )
    await ams.start(PostgresRole.PRIMARY)
    await ams.server.prepare_primary(("fra", "lhr"))
    seen = await ams.observe()
    assert (seen.run, seen.prepared, seen.sync_names) == (PostgresRunState.PRIMARY, True, ())
    assert {slot.name for slot in seen.slots} == {"fra", "lhr"}
    assert seen.data is not None
    assert stopped.data is not None
    assert seen.data.system_identifier == stopped.data.system_identifier
    assert seen.data.pg_major == machine.flavour.major
    assert seen.position >= stopped.position > NOWHERE
    assert await ams.sql("SHOW data_checksums") == [("on",)]
    assert await ams.sql("SHOW wal_segment_size") == [("4MB",)]
    assert await ams.sql("SHOW max_wal_size") == [("1GB",)]


@pytest.mark.slow
async def test_a_second_initdb_touches_nothing(machine: Machine) -> None:
    ams = await machine.primary()
    await ams.stop()
    with pytest.raises(DataDirNotEmpty):
        await ams.server.initdb()
    assert (await ams.start(PostgresRole.PRIMARY)).run is PostgresRunState.PRIMARY


@pytest.mark.slow
async def test_prepare_can_be_repeated_and_drops_slots_of_former_members(machine: Machine) -> None:
    """Other people's slots stay, because a host that streams a backup may be away for a while."""
    ams = await machine.primary()
    await ams.sql("SELECT pg_create_physical_replication_slot('flightmode_gone')")
    await ams.sql("SELECT pg_create_physical_replication_slot('backup')")
    await ams.server.prepare_primary(("fra",))
    await ams.server.prepare_primary(("fra",))
    assert [slot.name for slot in (await ams.observe()).slots] == ["fra"]
    slots = "SELECT slot_name FROM pg_replication_slots ORDER BY slot_name"
    assert await ams.sql(slots) == [("backup",), ("flightmode_fra",)]


@also_timed(6.0)
@pytest.mark.slow
async def test_prepare_does_not_wait_for_a_users_open_transaction(machine: Machine, limit_s: float) -> None:
    """Only one job runs at a time, so a blocked one would delay a switchover or a restart."""
    ams = await machine.primary()
    async with connections.local_connection(ams.config) as user, user.transaction():
        await user.execute("ALTER ROLE flightmode_rewind CONNECTION LIMIT 9")
        began_s = time.monotonic()
        with pytest.raises(ServerRefusedConnection):
            await ams.server.prepare_primary(("fra",))
        assert time.monotonic() - began_s < limit_s
    await ams.server.prepare_primary(("fra",))
    assert (await ams.observe()).prepared


@pytest.mark.slow
async def test_a_planned_stop_waits_for_transactions_that_are_under_way(machine: Machine) -> None:
    ams = await machine.primary()
    # Without clients, it returns at once.
    await asyncio.wait_for(ams.server.wait_for_transactions(NEVER_S), WAIT_S)
    user = await psycopg.AsyncConnection.connect(ams.client())
    await user.execute("SELECT 1")
    settling = asyncio.create_task(ams.server.wait_for_transactions(NEVER_S))
    done, _ = await asyncio.wait({settling}, timeout=QUIET_S * 5)
    assert not done, "a transaction is open"
    await user.commit()
    await asyncio.wait_for(settling, WAIT_S)
    await user.close()


@pytest.mark.slow
async def test_once_the_proxies_are_idle_a_planned_stop_waits_only_for_other_clients(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(settling, "QUIET_S", NEVER_S)
    ams = await machine.primary()
    async with await psycopg.AsyncConnection.connect(ams.client()) as user:
        await user.execute("SELECT 1")
        stop = asyncio.create_task(ams.server.wait_for_transactions(NEVER_S, lambda: True))
        done, _ = await asyncio.wait({stop}, timeout=QUIET_S * 5)
        assert not done, "a client that bypasses the proxies has a transaction open"
        await user.commit()
        await asyncio.wait_for(stop, WAIT_S)


@pytest.mark.slow
async def test_a_transaction_that_does_not_end_is_not_waited_for_longer(machine: Machine) -> None:
    ams = await machine.primary()
    user = await psycopg.AsyncConnection.connect(ams.client())
    await user.execute("SELECT 1")
    async with asyncio.timeout(WAIT_S):
        await ams.server.wait_for_transactions(0.3)
    await user.close()


@pytest.mark.slow
@pytest.mark.parametrize("autocommit", [False, True])
async def test_a_commit_that_waits_for_the_standby_is_waited_for_longer(
    machine: Machine, autocommit: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A stop would leave its client in doubt, and a slow disk is not the client's fault."""
    monkeypatch.setattr(settling, "COMMITS_S", NEVER_S)
    ams = await machine.primary()
    await ams.server.set_sync_names(("fra",))
    async with await psycopg.AsyncConnection.connect(ams.client(), autocommit=autocommit) as user:

        async def writes() -> None:
            await user.execute("SELECT lo_create(0)")
            await user.commit()

        async def waits() -> bool:
            return bool(await ams.sql("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'"))

        writing = asyncio.create_task(writes())
        await until(waits, "the commit waits")
        stop = asyncio.create_task(ams.server.wait_for_transactions(0.1))
        done, _ = await asyncio.wait({stop}, timeout=1.0)
        await ams.server.set_sync_names(())
        await asyncio.wait_for(asyncio.gather(writing, stop), WAIT_S)
    assert not done, "a commit was under way"


@pytest.mark.slow
async def test_prepared_is_void_after_a_restart(machine: Machine) -> None:
    ams = await machine.primary()
    assert (await ams.observe()).prepared
    await ams.stop()
    assert not (await ams.start(PostgresRole.PRIMARY)).prepared


async def test_our_roles_are_no_superusers(machine: Machine) -> None:
    ams = await machine.primary()
    rows = await ams.sql(
        "SELECT rolname, rolsuper, rolreplication, rolcreaterole FROM pg_roles "
        "WHERE rolname LIKE 'flightmode%%' OR rolname = 'app' ORDER BY 1"
    )
    assert rows == [
        ("app", False, False, False),
        ("flightmode_app", False, False, False),
        ("flightmode_monitor", False, False, False),
        ("flightmode_replication", False, True, False),
        ("flightmode_rewind", False, False, False),
    ]


# ------------------------------------------------------------------------- clients


async def test_clients_wait_outside_until_they_are_admitted(machine: Machine) -> None:
    ams = await machine.primary()
    await ams.stop()
    seen = await ams.start(PostgresRole.PRIMARY, admit=False)
    assert not seen.admits_clients
    with pytest.raises(psycopg.OperationalError, match=r"no pg_hba\.conf entry"):
        await psycopg.AsyncConnection.connect(ams.client())
    await ams.server.admit_clients()

    async def enters() -> bool:
        try:
            async with await psycopg.AsyncConnection.connect(ams.client()):
                return True
        except psycopg.OperationalError:
            return False

    await ams.until("it says so", lambda seen: seen.admits_clients)
    await until(enters, "a client enters")


@pytest.mark.slow
async def test_a_file_that_was_not_reloaded_admits_nobody(machine: Machine) -> None:
    """If `admit` wrote the file but its reload failed, the agent must call it again."""
    ams = await machine.primary()
    await ams.stop()
    await ams.start(PostgresRole.PRIMARY, admit=False)
    text = settings.render_hba(ams.config, admit=True)
    durable_file_operations.write_durably(ams.config, ams.config.data_dir / settings.HBA, text)
    assert not (await ams.observe()).admits_clients
    await ams.server.admit_clients()
    await ams.until("it says so", lambda seen: seen.admits_clients)


@pytest.mark.slow
async def test_a_clock_that_was_set_back_keeps_nobody_out(machine: Machine) -> None:
    """The file's mtime is then in the future, so every reload seems older than the file."""
    ams = await machine.primary()
    path = ams.config.data_dir / settings.HBA
    ahead_s = time.time() + 7200
    os.utime(path, (ahead_s, ahead_s))
    assert not (await ams.observe()).admits_clients
    await ams.server.admit_clients()
    await ams.until("it says so", lambda seen: seen.admits_clients)


@pytest.mark.slow
async def test_the_role_of_the_replication_enters_no_database(machine: Machine) -> None:
    ams = await machine.primary()
    with pytest.raises(psycopg.OperationalError, match=r"pg_hba\.conf rejects"):
        await psycopg.AsyncConnection.connect(ams.client("flightmode_replication", "replication"))


@pytest.mark.slow
async def test_the_role_of_the_rewind_reads_files_and_writes_nothing(machine: Machine) -> None:
    ams = await machine.primary()
    where = ams.client("flightmode_rewind", "rewind")
    async with await psycopg.AsyncConnection.connect(where, autocommit=True) as opened:
        await opened.execute("SELECT pg_read_binary_file('global/pg_control')")
        for forbidden in ("CREATE TABLE mine (i int)", "SELECT * FROM pg_authid", "CHECKPOINT"):
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                await opened.execute(forbidden)


async def test_no_password_stands_in_the_log_or_the_arguments(machine: Machine) -> None:
    ams = machine.node("ams")
    await machine.unpack(ams.config.data_dir)
    with (ams.config.data_dir / "postgresql.conf").open("a") as conf:
        conf.write("log_statement = 'all'\nlog_min_duration_statement = 0\n")
    await ams.start(PostgresRole.PRIMARY)
    await ams.server.prepare_primary(("fra",))
    await ams.sql("SELECT 'of a user'")
    written = ams.log.read_text()
    assert "of a user" in written, "statements are logged, or this test shows nothing"
    said = written + " ".join(ams.argv)
    for secret in ams.config.secrets_dir.iterdir():
        assert secret.read_text().strip() not in said
    assert "SCRAM-SHA-256$" not in said, "not even the verifier"
    assert "pg_stat_wal_receiver" not in said, "nor our looks, twenty a second"


@pytest.mark.slow
async def test_a_role_app_that_was_there_keeps_its_password(machine: Machine) -> None:
    ams = machine.node("ams")
    await machine.unpack(ams.config.data_dir)
    await ams.start(PostgresRole.PRIMARY)
    await ams.sql("CREATE ROLE app LOGIN PASSWORD 'of its clients'")
    query = "SELECT rolpassword FROM pg_authid WHERE rolname = 'app'"
    before = await ams.sql(query)
    await ams.server.prepare_primary(())
    assert await ams.sql(query) == before


@pytest.mark.slow
async def test_a_new_password_is_in_force_after_prepare(machine: Machine) -> None:
    ams = await machine.primary()
    for name in ("app", "replication"):
        (ams.config.secrets_dir / name).write_text(f"another-{name}\n")
    await ams.server.prepare_primary(("fra", "lhr"))
    async with await psycopg.AsyncConnection.connect(ams.client()) as opened:
        assert (await (await opened.execute("SELECT current_user")).fetchone()) == ("app",)
    await machine.standby("fra", ams)
    kept = machine.nodes["fra"].config.passfile
    assert "another-replication" in kept.read_text()
    assert kept.stat().st_mode & 0o077 == 0


# ------------------------------------------------------------------------- settings


@pytest.mark.slow
async def test_alter_system_does_not_outlive_a_start(machine: Machine) -> None:
    ams = await machine.primary()
    await ams.sql("ALTER SYSTEM SET synchronous_standby_names = '*'")
    await ams.sql("ALTER SYSTEM SET work_mem = '9MB'")
    await ams.sql("SELECT pg_reload_conf()")
    await ams.until("the foreign value is told", lambda seen: seen.sync_names == ("?",))
    await ams.stop()
    assert (await ams.start(PostgresRole.PRIMARY)).sync_names == ()
    assert await ams.sql("SHOW work_mem") == [("9MB",)], "the user's other settings stay"


@pytest.mark.slow
async def test_a_standby_can_be_detached_and_promoted_whatever_alter_system_has_set(
    machine: Machine,
) -> None:
    ams = await machine.primary()
    fra = await machine.standby("fra", ams)
    to_ams = next(iter((await fra.sql("SHOW primary_conninfo"))[0]))
    foreign = sql.Literal(f"{to_ams} application_name=mine")
    await fra.sql(sql.SQL("ALTER SYSTEM SET primary_conninfo = {}").format(foreign))
    await fra.sql("ALTER SYSTEM SET synchronous_standby_names = '*'")
    await fra.sql("ALTER SYSTEM SET work_mem = '9MB'")
    await fra.sql("SELECT pg_reload_conf()")
    await fra.until("it streams as nobody", lambda seen: seen.following not in (None, "ams"))
    await fra.server.detach()
    seen = await fra.until("it is detached", lambda seen: seen.receiver is None)
    assert (seen.following, seen.sync_names) == (None, ())
    assert set(seen.taken_out) == {"primary_conninfo", "synchronous_standby_names"}
    await fra.server.promote()
    await fra.until("it is a primary", lambda seen: seen.run is PostgresRunState.PRIMARY)
    await fra.sql("CREATE TABLE written AS SELECT 1")
    assert await fra.sql("SHOW work_mem") == [("9MB",)], "the user's other settings stay"


@pytest.mark.slow
async def test_alter_system_can_not_lead_a_standby_elsewhere(machine: Machine) -> None:
    ams = await machine.primary()
    fra = await machine.standby("fra", ams)
    await fra.sql("ALTER SYSTEM SET primary_conninfo = 'host=192.0.2.1 port=9'")
    await fra.sql("SELECT pg_reload_conf()")
    await fra.until("it is told", lambda seen: seen.following == "192.0.2.1:9")
    await fra.stop()
    await fra.start(PostgresRole.STANDBY, ams)
    await fra.until("it follows again", lambda seen: seen.following == "ams")


@pytest.mark.slow
async def test_what_waits_for_a_restart_is_told(machine: Machine) -> None:
    ams = await machine.primary()
    assert (await ams.observe()).pending_restart == ()
    await ams.sql("ALTER SYSTEM SET max_connections = 55")
    await ams.server.apply_settings()
    # ALTER SYSTEM overrides the value in flightmode.conf.
    await ams.until("it is told", lambda seen: seen.pending_restart == ("max_connections",))


@pytest.mark.slow
async def test_what_waits_for_a_restart_grows_or_shrinks(machine: Machine) -> None:
    ams = await machine.primary()
    await ams.sql("ALTER SYSTEM SET max_connections = 15")
    await ams.sql("ALTER SYSTEM SET max_worker_processes = 77")
    await ams.sql("ALTER SYSTEM SET shared_buffers = '17MB'")
    await ams.server.apply_settings()
    await ams.until("it is told", lambda seen: len(seen.pending_restart) == 3)
    found = {str(row[0]): int(row[1]) for row in await ams.sql(DIRECTIONS)}
    assert found == {"max_connections": -1, "max_worker_processes": 1}


@pytest.mark.slow
@pytest.mark.parametrize("admit", [False, True])
async def test_new_rules_of_access_are_read_and_let_in_nobody_too_early(machine: Machine, admit: bool) -> None:
    ams = await machine.primary()
    await ams.stop()
    await ams.start(PostgresRole.PRIMARY, admit=admit)
    rule = "hostssl ledger app 10.9.9.9/32 scram-sha-256"
    again = PostgresServer(replace(ams.config, hba=(*ams.config.hba, rule)))
    await again.apply_settings()
    await again.close()
    text = (ams.config.data_dir / settings.HBA).read_text()
    assert settings.hba_admits_clients(text) is admit
    assert (rule in text) is admit


@pytest.mark.slow
async def test_a_role_that_lowers_synchronous_commit_is_told(machine: Machine) -> None:
    ams = await machine.primary()
    await ams.sql("ALTER ROLE app SET synchronous_commit = off")
    again = PostgresServer(ams.config)
    seen = await ams.observe(again)
    await again.close()
    assert seen.lowered_commit == ("*/app",)


@pytest.mark.slow
async def test_alter_system_that_lowers_synchronous_commit_is_told_then_undone(
    machine: Machine,
) -> None:
    ams = await machine.primary()
    await ams.sql("ALTER SYSTEM SET synchronous_commit = off")
    await ams.sql("SELECT pg_reload_conf()")
    again = PostgresServer(ams.config)
    seen = await ams.observe(again)
    await again.close()
    assert seen.lowered_commit == ("postgresql.auto.conf",)
    await ams.stop()
    await ams.start(PostgresRole.PRIMARY)
    assert await ams.sql("SHOW synchronous_commit") == [("on",)]


@pytest.mark.slow
async def test_alter_system_against_what_safety_rests_on_is_told_then_undone(
    machine: Machine,
) -> None:
    ams = await machine.primary()
    assert (await ams.observe()).stray_settings == ()
    wrong = {
        "fsync": "off",
        "full_page_writes": "off",
        "restart_after_crash": "on",
        "max_slot_wal_keep_size": "-1",
    }
    for name, value in wrong.items():
        change = sql.SQL("ALTER SYSTEM SET {} = {}")
        await ams.sql(change.format(sql.Identifier(name), sql.Literal(value)))
    await ams.sql("SELECT pg_reload_conf()")

    async def told() -> bool:
        # A new PostgresServer audits at once. The old one would wait 30 s.
        again = PostgresServer(ams.config)
        seen = await ams.observe(again)
        await again.close()
        return set(seen.stray_settings) == {f"{name} = {value}" for name, value in wrong.items()}

    await until(told, "all four are told")
    await ams.stop()
    assert (await ams.start(PostgresRole.PRIMARY)).stray_settings == ()


@pytest.mark.slow
async def test_locales_that_are_other_than_the_databases_are_told(machine: Machine) -> None:
    """This happens on a standby whose machine lacks a locale, or runs another OS release."""
    ams = await machine.primary()
    assert (await ams.observe()).unfit_locales == ()
    await ams.sql("CREATE DATABASE far")
    await ams.sql("UPDATE pg_database SET datcollate = 'tlh_QO' WHERE datname = 'far'")
    expected = ["far cannot be opened here: this machine has no locale tlh_QO"]
    if ams.config.pg_major >= 15:
        await ams.sql("UPDATE pg_database SET datcollversion = '1.0' WHERE datname = 'far'")
        expected.append("far may not find all rows here: the indexes use collation version 1.0")
    again = PostgresServer(ams.config)  # The old one would audit again only after 30 s.
    told = (await ams.observe(again)).unfit_locales
    await again.close()
    assert len(told) == len(expected)
    assert all(words in each for words, each in zip(expected, told, strict=True))


@pytest.mark.slow
async def test_timeouts_of_a_user_do_not_end_our_connections(machine: Machine) -> None:
    ams = await machine.primary()
    names = ["statement_timeout", "idle_session_timeout", "lock_timeout"]
    if ams.config.pg_major >= 17:
        names.append("transaction_timeout")
    # One session sets them all, because the timeouts would apply to the test's next session.
    change = sql.SQL("ALTER ROLE postgres SET {} = '300ms'")
    await ams.sql(sql.SQL("; ").join(change.format(sql.Identifier(name)) for name in names))
    query: Final = "SELECT name, setting FROM pg_settings WHERE name = ANY(%s)"
    async with connections.local_connection(ams.config) as opened:
        rows = await connections.fetch_rows(opened, query, (names,), within_s=WAIT_S)
    assert dict(rows) == dict.fromkeys(names, "0")


async def test_a_directory_that_others_can_enter_is_not_started(machine: Machine) -> None:
    ams = await machine.primary()
    await ams.stop()
    ams.config.data_dir.chmod(0o755)
    with pytest.raises(DataDirModeUnsafe) as caught:
        await ams.server.write_start_config(PostgresRole.PRIMARY, following=None, admit=True)
    assert caught.value.code == "FM204"


async def test_a_directory_that_is_none_is_told_as_stopped_without_data(machine: Machine) -> None:
    ams = machine.node("ams")
    ams.config.data_dir.mkdir(mode=0o700)
    (ams.config.data_dir / "something").write_text("else")
    seen = await ams.observe()
    assert (seen.run, seen.data) == (PostgresRunState.STOPPED, None)


async def test_a_function_of_a_user_is_never_called_by_our_queries(machine: Machine) -> None:
    ams = await machine.primary()
    await ams.sql("CREATE FUNCTION public.pg_is_in_recovery() RETURNS bool LANGUAGE sql AS 'SELECT true'")
    await ams.sql("ALTER ROLE postgres SET search_path = public, pg_catalog")
    await ams.server.close()
    assert (await ams.observe()).run is PostgresRunState.PRIMARY


@pytest.mark.slow
async def test_a_reload_beside_the_setting_of_names_undoes_nothing(machine: Machine) -> None:
    """Both read and rewrite flightmode.conf, and an agent can run them at the same time."""
    ams = await machine.primary()
    for names in (("fra",), (), ("lhr",), (), ("fra", "lhr"), ()) * 3:
        reloads = (ams.server.apply_settings() for _ in range(4))
        await asyncio.gather(ams.server.set_sync_names(names), *reloads)
        # The postmaster passes a reload on to open sessions before it accepts a new one.
        await ams.sql("SELECT 1")
        assert (await ams.observe()).sync_names == names


MISSPELT = (("work_mems", "7MB"), ("work_mem", "9MB"))
UNREADABLE = (("work_mem", "9XB"),)


def with_parameters(node: Node, *more: tuple[str, str]) -> PostgresServer:
    """Return the `PostgresServer` of an agent that was started with these extra parameters."""
    return PostgresServer(replace(node.config, parameters=(*node.config.parameters, *more)))


@pytest.mark.slow
@pytest.mark.parametrize(("wrong", "word"), [(MISSPELT, "work_mems"), (UNREADABLE, "9XB")])
async def test_a_setting_that_postgres_does_not_take_is_told_and_keeps_nothing_else_from_it(
    machine: Machine, wrong: tuple[tuple[str, str], ...], word: str
) -> None:
    """One unknown name makes PostgreSQL ignore every reload, even that of a detach."""
    ams = await machine.primary()
    (before,) = await ams.sql("SHOW work_mem")
    again = with_parameters(ams, *wrong)
    with pytest.raises(SettingsRefused, match=word):
        await again.apply_settings()
    (told,) = (await ams.observe(again)).refused_settings
    assert word in told
    assert await ams.sql("SHOW work_mem") == [before]
    await again.set_sync_names(("fra",))
    await again.set_sync_names(())
    await again.close()
    assert await ams.sql("SELECT name FROM pg_file_settings WHERE error IS NOT NULL") == []


@pytest.mark.slow
async def test_an_agent_that_has_just_been_started_writes_none_that_was_not_judged(
    machine: Machine,
) -> None:
    """It may have to detach at once. Its new parameters wait for the next reload or start."""
    ams = await machine.primary()
    again = with_parameters(ams, *MISSPELT)
    await again.set_sync_names(("fra",))
    await again.close()
    assert "work_mems" not in (ams.config.data_dir / settings.CONF).read_text()


@pytest.mark.slow
async def test_settings_that_postgres_takes_are_in_force_after_a_reload(machine: Machine) -> None:
    ams = await machine.primary()
    again = with_parameters(ams, ("work_mem", "9MB"), ("some.name", "it's = \\ ours"), ("max_connections", "31"))
    await again.apply_settings()
    seen = await ams.observe(again)
    await again.close()
    assert (seen.refused_settings, seen.pending_restart) == ((), ("max_connections",))
    assert await ams.sql("SELECT current_setting('work_mem'), current_setting('some.name')") == [
        ("9MB", "it's = \\ ours")
    ]


@pytest.mark.slow
async def test_a_setting_that_was_taken_out_and_waits_for_a_restart_is_no_error(
    machine: Machine,
) -> None:
    ams = await machine.primary()
    await ams.stop()
    ams.server = with_parameters(ams, ("max_files_per_process", "1234"))
    await ams.start(PostgresRole.PRIMARY)
    again = with_parameters(ams)
    await again.apply_settings()
    seen = await ams.observe(again)
    await again.close()
    assert (seen.refused_settings, seen.pending_restart) == ((), ("max_files_per_process",))


@pytest.mark.slow
async def test_a_server_starts_with_the_settings_of_before_rather_than_not_at_all(
    machine: Machine,
) -> None:
    ams = await machine.primary()
    await ams.stop()
    ams.server = with_parameters(ams, *UNREADABLE)
    seen = await ams.start(PostgresRole.PRIMARY)
    assert seen.run is PostgresRunState.PRIMARY
    assert "9XB" in "".join(seen.refused_settings)


@pytest.mark.slow
async def test_a_first_start_says_which_setting_is_wrong(machine: Machine) -> None:
    ams = machine.node("ams", parameters=UNREADABLE)
    await machine.unpack(ams.config.data_dir)
    with pytest.raises(SettingsRefused, match="9XB"):
        await ams.server.write_start_config(PostgresRole.PRIMARY, following=None, admit=True)
    assert list(ams.config.socket_dir.iterdir()) == [], "nothing is left of judging"


@pytest.mark.slow
async def test_what_others_have_written_wrong_is_told_by_a_reload(machine: Machine) -> None:
    ams = await machine.primary()
    path = ams.config.data_dir / "postgresql.conf"
    path.write_text(f"shared_bufers = 1\n{path.read_text()}")
    with pytest.raises(SettingsRefused, match=r"shared_bufers.*postgresql\.conf, line 1"):
        await ams.server.apply_settings()
    path.write_text(path.read_text().partition("\n")[2])
    await ams.server.apply_settings()
    assert (await ams.observe()).refused_settings == ()
