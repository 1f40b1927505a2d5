"""Makes a mistake in each generated database, and repairs it with `undo` or `restore --table`.

All mistakes of a batch are made between two copies of the node.  Each database has one mistake, so
for it those copies are the moments before and after.
"""

import re
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from unittest.mock import patch

from bench.databases.schema_comparison import Leeway, compare_answers
from bench.databases.schema_grammar import DROP_DATABASE, Case
from bench.databases.schema_servers import Servers, SharedScratch, copy_node, drop_strays, share_restores
from bench.databases.schema_verdict import Trial, Verdict
from flightmode.errors import FlightmodeError, RequestWrong, UndoRefused
from flightmode.model.backups.undo_row_states import row_states_to_undo
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.wal_transaction_summary import TransactionId
from flightmode.operations.backups.restore_beside_cluster import NodeRestore, RestoreTarget
from flightmode.operations.local.progress_events import ignore_progress
from flightmode.parts.undo.operations.undo import UndoOperation, UndoResult
from flightmode.postgres.system.run_program import run_as_postgres

_REPAIRED = Leeway(gaps=True)
_POSITION = "SELECT pg_current_wal_insert_lsn()::text"
_COMMIT = re.compile(r"lsn: (\S+), prev \S+, desc: COMMIT")


def _name_database(case: Case) -> str:
    return f"case_{case.seed}"


@asynccontextmanager
async def _build_and_copy(servers: Servers, cases: Sequence[Case]) -> AsyncIterator[SharedScratch]:
    for each in cases:
        servers.ours.build(each, _name_database(each))
    before = await copy_node(servers, "before")
    scratch = SharedScratch(servers.node.config, before, before)
    try:
        yield scratch
    finally:
        for copy in (scratch, scratch.before, scratch.after):
            await copy.remove()


async def _make_mistake(servers: Servers, case: Case) -> TransactionId:
    ours, config, database = servers.ours, servers.node.config, _name_database(case)
    ((began,),) = ours.administer(_POSITION)
    if case.mistake == DROP_DATABASE:
        ours.drop(database)
    else:
        ours.execute(database, case.owner, case.mistake)
    ((ended,),) = ours.administer("SELECT pg_current_wal_flush_lsn()::text")
    where = (f"--path={config.data_dir}/pg_wal", f"--start={began}", f"--end={ended}")
    records = await run_as_postgres(config, (str(config.bin_dir / "pg_waldump"), "-rTransaction", *where))
    return TransactionId(1, Lsn.parse(_COMMIT.findall(records)[-1]))


async def try_undos(servers: Servers, cases: Sequence[Case]) -> AsyncIterator[Verdict]:
    async with _build_and_copy(servers, cases) as scratch:
        # An undo reads the WAL from the beginning of its segment.
        servers.ours.administer("SELECT pg_switch_wal()", "CREATE TEMPORARY TABLE first ()")
        mistakes = [await _make_mistake(servers, each) for each in cases]
        scratch.after = await copy_node(servers, "after")
        for case, mistake in zip(cases, mistakes, strict=True):
            if case.later:
                servers.ours.execute(_name_database(case), case.owner, *case.later)
            yield await _try_undo(servers, scratch, case, mistake)
            servers.ours.drop(_name_database(case))
            if case.mistake == DROP_DATABASE:
                drop_strays(servers, scratch.before, [_name_database(each) for each in cases])


async def _try_undo(servers: Servers, scratch: SharedScratch, case: Case, mistake: TransactionId) -> Verdict:
    trial, has_planned = Trial("undo", case.seed), False

    async def agree(_: UndoResult) -> bool:
        nonlocal has_planned
        has_planned = True
        return True

    restoring = share_restores(servers.node, scratch, ignore_progress)
    chosen = row_states_to_undo(merge=False, overwrite=False)
    try:
        done = await UndoOperation(servers.node.config, restoring, chosen, agree).undo(mistake)
    except FlightmodeError as error:
        if has_planned or not isinstance(error, UndoRefused):
            return trial.judge_failure(error.message)
        return _judge_refusal(servers, case, trial, error.message, (case.mistake, *case.later))
    return _judge_repair(servers, case, trial, done.unrepaired_items, case.later)


async def try_restores(servers: Servers, cases: Sequence[Case]) -> AsyncIterator[Verdict]:
    async with _build_and_copy(servers, cases) as scratch:
        restoring = share_restores(servers.node, scratch, ignore_progress)
        for case in cases:
            servers.ours.execute(_name_database(case), case.owner, case.loss)
            yield await _try_restore(servers, restoring, case)
            servers.ours.drop(_name_database(case))


async def _try_restore(servers: Servers, restoring: NodeRestore, case: Case) -> Verdict:
    trial, tables = Trial("restore", case.seed), restoring.scratch.tables
    wanted = RestoreTarget(0.0, (case.lost_table,), _name_database(case))
    with patch.object(tables, "apply", wraps=tables.apply) as apply:
        try:
            (done,) = await restoring.restore_tables(wanted)
        except FlightmodeError as error:
            if apply.called or not isinstance(error, RequestWrong):
                return trial.judge_failure(error.message)
            return _judge_refusal(servers, case, trial, error.message, (case.loss,))
    return _judge_repair(servers, case, trial, done.missing_descriptions, ())


def _judge_repair(servers: Servers, case: Case, trial: Trial, missing: Sequence[str], later: Sequence[str]) -> Verdict:
    original = servers.plain.record_original(case, *later)
    found = servers.ours.record(case, _name_database(case))
    differences = compare_answers(original, found, _REPAIRED)
    return trial.judge_part(missing, differences) if missing else trial.judge_success(differences)


def _judge_refusal(servers: Servers, case: Case, trial: Trial, why: str, damage: Sequence[str]) -> Verdict:
    """A refusal must leave the database as the mistake has left it."""
    database = _name_database(case)
    if DROP_DATABASE in damage:
        is_there = servers.ours.administer(f"SELECT FROM pg_database WHERE datname = '{database}'")
        return trial.judge_failure(why) if is_there else trial.judge_refusal(why)
    damaged, found = (
        servers.plain.record_original(case, *damage),
        servers.ours.record(case, database),
    )
    return trial.judge_refusal(why, compare_answers(damaged, found, Leeway()))
