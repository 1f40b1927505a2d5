"""Our own roles get new passwords. A standby keeps streaming, and reconnects with them."""

import asyncio
import signal

import psycopg
import pytest

from flightmode.pki import write_private
from flightmode.pki.passwords import generate_secret
from flightmode.postgres.roles import ensure_roles
from flightmode.postgres.settings import MONITOR
from flightmode.postgres.sql.connection import local_connection
from flightmode.postgres.sql.queries import LOCK_ROLES
from flightmode.postgres.system.password_files import OWN
from tests.integration.postgres_server import Machine, Node
from tests.wait import WAIT_S

pytestmark = [pytest.mark.integration, pytest.mark.slow]

_VERIFIER = "SELECT rolpassword FROM pg_authid WHERE rolname = %s"


async def enters(node: Node, password: str) -> None:
    conninfo = psycopg.conninfo.make_conninfo(node.client(MONITOR, "monitor"), password=password)
    async with await psycopg.AsyncConnection.connect(conninfo) as connection:
        await connection.execute("SELECT 1")


async def test_a_standby_streams_on_while_its_password_changes(machine: Machine) -> None:
    ams = await machine.primary()
    fra = await machine.standby("fra", ams)
    receiver = fra.backend("walreceiver")
    assert receiver is not None
    secrets = ams.config.secrets_dir
    before = (secrets / "monitor").read_text().strip()
    for name in OWN.values():
        write_private(secrets / name, f"{generate_secret()}\n")
    for node in (fra, ams):
        await node.server.apply_settings()
    assert receiver.is_running(), "nobody was disconnected"
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        await enters(ams, before)
    await enters(ams, (secrets / "monitor").read_text().strip())
    receiver.send_signal(signal.SIGTERM)
    receiver.wait(WAIT_S)
    await fra.until("it streams again", lambda seen: bool(seen.receiver and seen.receiver.streaming))


async def test_a_primary_that_nobody_has_told_finds_its_new_passwords(machine: Machine) -> None:
    ams = await machine.primary()
    await ams.until("it is prepared", lambda seen: seen.prepared)
    before = ams.config.passfile.read_text()
    write_private(ams.config.secrets_dir / "monitor", f"{generate_secret()}\n")
    await ams.until("it is to be prepared anew", lambda seen: not seen.prepared, within_s=60.0)
    assert ams.config.passfile.read_text() != before
    await ams.server.prepare_primary(())
    assert (await ams.observe()).prepared


async def test_the_application_cannot_hold_up_a_change_of_passwords(machine: Machine) -> None:
    node = await machine.primary()

    async def change() -> None:
        async with local_connection(node.config) as link:
            await ensure_roles(link, node.config)

    async with await psycopg.AsyncConnection.connect(node.client(), autocommit=True) as app:
        await app.execute("SELECT pg_advisory_lock(hashtext('flightmode: roles'))")
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            await app.execute(LOCK_ROLES)
        before = await node.sql(_VERIFIER, MONITOR)
        await asyncio.gather(change(), change(), change())
        assert await node.sql(_VERIFIER, MONITOR) != before

        # It can lock its own row, but then loses its session.
        write_private(node.config.secrets_dir / "app", generate_secret())
        await app.execute("ROLLBACK; BEGIN; SAVEPOINT a; ALTER ROLE app PASSWORD 'mine'; RELEASE a")
        await change()
        with pytest.raises(psycopg.OperationalError):
            await app.execute("COMMIT")
    await (await psycopg.AsyncConnection.connect(node.client())).close()
