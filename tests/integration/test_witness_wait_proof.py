"""A real server reports the wait for the witness only when its commits do wait (S13)."""

import asyncio
import os
import signal

import pytest

from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.postgres.health import witness_wait_proof
from tests.integration.postgres_server import Machine, Node

pytestmark = [pytest.mark.integration, pytest.mark.slow]

CHECKPOINTER = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'"
ASKED = "SELECT count(*) FROM pg_stat_activity WHERE query = 'CHECKPOINT' AND wait_event = 'CheckpointStart'"


async def name_witness(ams: Node) -> bool:
    await ams.server.wait_for_witness("wit")
    return (await ams.until("wit is named", lambda seen: seen.sync_names == ("wit",))).is_witness_wait_proven


async def test_a_busy_checkpointer_withholds_the_proof(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(witness_wait_proof, "DELAY_S", 0.0)
    ams = await machine.primary()
    ((pid,),) = await ams.sql(CHECKPOINTER)
    os.kill(pid, signal.SIGSTOP)
    try:
        assert not await name_witness(ams)
        async with asyncio.timeout(60):
            # No witness is connected, and yet this commit returns.
            await ams.sql("SET synchronous_commit = on; CREATE TABLE marks (n int)")
            while await ams.sql(ASKED) != [(1,)]:
                assert not (await ams.observe()).is_witness_wait_proven
        assert not (await ams.observe()).is_witness_wait_proven
    finally:
        os.kill(pid, signal.SIGCONT)
    await ams.until("it is proven", lambda seen: seen.is_witness_wait_proven)

    await ams.server.stop_waiting_for_witness("wit")
    assert not await name_witness(ams), "the checkpointer may have read the empty names"


async def test_the_proof_for_a_standby_holds_for_the_witness_until_a_restart(machine: Machine) -> None:
    ams = await machine.primary()
    await ams.server.set_sync_names(("fra",))
    assert await name_witness(ams)
    await ams.stop()
    again = await ams.start(PostgresRole.PRIMARY)
    assert (again.sync_names, again.is_witness_wait_proven) == (("wit",), False)
