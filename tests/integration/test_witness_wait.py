"""While the standby is away, commits wait for the witness, as long as it answers (S13)."""

import os
import signal
from functools import partial

import pytest

from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.model.cluster.cluster_state import CommitMode
from tests.integration.live_cluster import live, needs_servers
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timing, pytest.mark.timeout(600), needs_servers]

AWAITED = "SELECT application_name FROM pg_stat_replication WHERE sync_state = 'quorum'"


async def test_the_witness_stands_in_for_the_standby_until_it_freezes() -> None:
    async with live(LoopbackLab) as here:
        picture = await here.whole()
        leader, standby = picture.state.leader, picture.standby_name
        witness = str(here.cluster.policy.wal_witness)
        await here.cluster.run_sql_as_superuser(leader, "GRANT pg_monitor TO app")
        ask = partial(here.sql, leader)
        await ask("CREATE TABLE marks (n int)")
        states = "SELECT sync_state FROM pg_stat_replication WHERE flush_lsn IS NOT NULL ORDER BY 1"
        await until(partial(ask, states), "the witness to get WAL", 60, equals=[("async",), ("quorum",)])

        await here.lab.power_off(standby)
        await until(partial(ask, AWAITED), "the witness's turn", 60, equals=[(f"flightmode_{witness}",)])
        ((written,),) = await here.sql(
            leader, "INSERT INTO marks VALUES (1) RETURNING pg_current_wal_insert_lsn()::text"
        )
        assert await ask(f"SELECT flush_lsn > '{written}' FROM pg_stat_replication WHERE sync_priority > 0") == [
            (True,)
        ]

        store = here.pid(witness, "wal")
        os.kill(store, signal.SIGSTOP)
        try:
            # This commit returns only once the leader has given the witness up.
            await ask("INSERT INTO marks VALUES (2)")
            assert await ask("SHOW synchronous_standby_names") == [("",)]
        finally:
            os.kill(store, signal.SIGCONT)
        await until(partial(ask, AWAITED), "the witness's return", 60, equals=[(f"flightmode_{witness}",)])

        await here.cluster.power_on(standby)
        state = (await here.whole()).state
        assert (state.leader, state.mode, state.sync) == (leader, CommitMode.SYNC, (standby,))
        assert await ask(AWAITED) == [(f"flightmode_{standby}",)]
        await until(partial(here.sql, standby, "SELECT count(*) FROM marks"), "both rows", equals=[(2,)])
