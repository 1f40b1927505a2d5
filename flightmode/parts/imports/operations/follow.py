"""Shows, finishes and aborts an import that follows its source."""

import asyncio
import time
from dataclasses import replace
from typing import Any, Final

import psycopg
from psycopg.sql import Identifier

from flightmode.errors import (
    CopyDiffers,
    ImportFailed,
    NotFollowing,
    SourceNotCleaned,
    SourceUnreachable,
)
from flightmode.operations.local.formatting import size
from flightmode.operations.local.progress import Caution
from flightmode.parts.imports.operations.steps import METHOD, Contents, Steps, check_generated
from flightmode.parts.imports.postgres import contents, survey
from flightmode.parts.imports.postgres.checks import changed, not_empty
from flightmode.parts.imports.postgres.connections import begin_snapshot, reader, rows
from flightmode.parts.imports.postgres.facts import Table, Theirs, listed
from flightmode.parts.imports.postgres.source import Source
from flightmode.parts.imports.postgres.subscription import Slot, Subscription, commits_seen, slot_of
from flightmode.parts.imports.postgres.target import Record
from flightmode.postgres.sql.connection import Connection

_STALLED_S: Final = 120.0
_SILENT_S: Final = 25.0
"""More than twice the 10 s after which a subscriber reports its position at the latest."""
_POLL_S: Final = 0.2
_ABORT: Final = "flightmode import --abort"
_LOG: Final = "flightmode logs --postgres"
_SLOT_LOST: Final = "the source has dropped the slot, or WAL that it needs: abort, and import again"
_OLDER_RELEASE: Final = (
    "an older release began this import, and computed indexes and generated columns without the "
    "source's settings: abort, and import again"
)
_SESSIONS: Final = """
SELECT count(*), count(backend_xid)
  + (SELECT count(*) FROM pg_prepared_xacts WHERE database = current_database())
FROM pg_stat_activity WHERE datname = current_database() AND usesysid IS NOT NULL
  AND application_name <> 'flightmode import'
"""
"""Counts the other sessions, and the transactions that have written and are still open."""


async def catch_up(steps: Steps, record: Record, link: Connection) -> None:
    """Wait until the copy has all that the source has written so far.  Raises NotFollowing."""
    subscription = Subscription(steps.target, record)

    async def look() -> Slot:
        if (found := await slot_of(link, record.name)) is None:
            raise NotFollowing(_SLOT_LOST, hint=_ABORT)
        return found

    slot = await look()
    goal, errors = slot.written, (await subscription.worker())[1]

    async def wait() -> None:
        nonlocal slot
        moved_s = time.monotonic()
        while slot.confirmed < goal:
            await asyncio.sleep(_POLL_S)
            before, slot = slot, await look()
            if slot.confirmed > before.confirmed:
                moved_s = time.monotonic()
            # One failure can be a broken connection, which heals.
            fails = (await subscription.worker())[1] > errors + 1
            if fails or time.monotonic() - moved_s > _STALLED_S:
                text = (
                    f"the copy does not apply the source's changes, and the source keeps "
                    f"{size(slot.retained_bytes)} of WAL for it. "
                    "Unless one huge transaction is on its way, the primary's log says why"
                )
                raise NotFollowing(text, hint=_LOG)

    async def behind() -> str:
        return f"{size(max(goal - slot.confirmed, 0))} of WAL to go"

    await steps.watched("applying the source's latest changes", wait(), behind)


async def _survey_again(record: Record, link: Connection) -> Theirs:
    major = link.info.server_version // 10000
    known = Theirs(major, excluded_schemas=record.excluded_schemas)
    return await survey.survey_application(link, record.owner, known)


async def _schema_problem(steps: Steps, record: Record, source: Source, theirs: Theirs) -> str:
    if METHOD not in record.definitions:
        return _OLDER_RELEASE
    now = await steps.hash_schema(source, theirs)
    if different := changed(record.definitions, now):
        return f"the source's schema has changed in {listed(different)}: abort, and import again"
    return ""


async def _stall_problem(record: Record, link: Connection, slot: Slot) -> str:
    """A worker runs also while it waits for a lock, or fails again and again at one change."""
    until_s = time.monotonic() + _SILENT_S
    while slot.is_active and slot.confirmed < slot.written:
        if (now := await slot_of(link, record.name)) is None:
            return _SLOT_LOST
        if now.confirmed > slot.confirmed:
            break
        if time.monotonic() > until_s:
            return (
                f"the copy has applied nothing for {_SILENT_S:.0f} s. "
                f"Unless one huge transaction is on its way, `{_LOG}` says why"
            )
        await asyncio.sleep(_POLL_S)
    return ""


async def describe(steps: Steps, record: Record, *, is_running: bool) -> dict[str, Any]:
    """Look at one open import.  Its `problems` are empty only if it was seen to be well."""
    subscription, problems = Subscription(steps.target, record), list[str]()
    state = record.phase if is_running or record.phase == "following" else "interrupted"
    slot = None
    if state == "interrupted":
        whole = "is complete" if record.phase == "done" else "was not imported"
        problems.append(f"{record.database} {whole}, but the clean-up is missing: run `{_ABORT}`")
    if source := await subscription.source():
        try:
            async with reader(source) as link:
                slot = await slot_of(link, record.name)
                if state == "following" and slot:
                    theirs = await _survey_again(record, link)
                    problems.append(await _schema_problem(steps, record, source, theirs))
                    problems.append(await _stall_problem(record, link, slot))
                elif state == "following":
                    problems.append(_SLOT_LOST)
        except (SourceUnreachable, ImportFailed) as error:
            problems.append(error.message)
    if state == "following":
        if not ((await subscription.worker())[0] and slot and slot.is_active):
            problems.append(f"no changes arrive: `{_LOG}` says why")
        if found := await steps.target.objects_in(record.database):
            problems.append(not_empty(record.database, found))
    return {
        "database": record.database,
        "source": record.source,
        "copy": record.name,
        "state": state,
        "lag_bytes": slot and max(slot.written - slot.confirmed, 0),
        "retained_bytes": slot and slot.retained_bytes,
        "problems": [each for each in problems if each],
    }


async def finish(steps: Steps, record: Record) -> dict[str, Any]:
    """Complete the copy, and give it its final name if it equals a source that nobody writes to.

    After CopyDiffers the import still follows, so this may be repeated.
    """
    subscription = Subscription(steps.target, record)
    source = await subscription.source()
    if record.phase != "following" or source is None:
        raise NotFollowing(f"the import into {record.database} does not follow its source")
    await steps.check_empty(record)
    await steps.target.admit(record)
    async with reader(source) as link:
        theirs = await _survey_again(record, link)
        if METHOD in record.definitions:
            # An earlier --finish may have been cut off after it took the path back.
            await steps.lend_path(record, theirs)
        await subscription.switch(on=True)
        found = await _prove_equal(steps, record, source, link, theirs)
        ((others, _),) = await rows(link, _SESSIONS)
    try:
        await steps.put_in_place(record, theirs)
    except psycopg.errors.ObjectInUse:
        # The rename has failed.  A subscription that stayed off would fill the source's disk.
        await steps.lend_path(record, theirs)
        await subscription.switch(on=True)
        raise
    if others:
        text = (
            f"The source still has other sessions ({others}). What they write from now on is lost."
        )
        steps.report(Caution(text))
    try:
        await steps.remove(replace(record, phase="done"))
    except SourceNotCleaned as error:
        text = f"{record.database} is complete, and you can switch. But {error.message}"
        raise SourceNotCleaned(text) from None
    return {
        "state": "finished",
        "source": record.source,
        "database": record.database,
    } | found.summary


def _still_written(what: str) -> CopyDiffers:
    text = f"somebody still writes to the source: {what}. Stop your application and its jobs"
    return CopyDiffers(text, hint="flightmode import --finish")


async def _check_quiet(
    steps: Steps, record: Record, source: Source, link: Connection, theirs: Theirs
) -> None:
    if problem := await _schema_problem(steps, record, source, theirs):
        raise NotFollowing(problem, hint=_ABORT)
    ((_, writing),) = await rows(link, _SESSIONS)
    if writing:
        raise _still_written("a transaction is open there")


async def _prove_equal(
    steps: Steps, record: Record, source: Source, link: Connection, theirs: Theirs
) -> Contents:
    """Compare the copy with a snapshot, and then show that the source has not changed since."""
    await _check_quiet(steps, record, source, link, theirs)
    tables = await survey.tables(link, record.excluded_schemas)
    theirs = replace(theirs, tables=tables)
    sequences = await survey.sequences(link, record.excluded_schemas)
    commits, positions = await commits_seen(link), await contents.positions(link, sequences)
    await catch_up(steps, record, link)
    expected = await steps.of_source(record, source, link, await begin_snapshot(link), theirs)
    found = await _complete(steps, record, link, tables, expected)
    await link.execute("COMMIT")
    async with steps.target.copy(record) as copy:
        await contents.set_positions(copy, positions)
        await steps.refresh_views(record, theirs.views)
        different = changed(positions, await contents.positions(copy, sequences))
    different += changed(expected.by_name, found.by_name)
    await _check_quiet(steps, record, source, link, theirs)
    if moved := changed(positions, await contents.positions(link, sequences)):
        raise _still_written(f"{listed(moved)} changed")
    is_quiet = await commits_seen(link) == commits
    if not is_quiet:
        # The commit may have been in another database, or one of the provider's own.
        again = await steps.of_source(record, source, link, await begin_snapshot(link), theirs)
        await link.execute("COMMIT")
        if moved := changed(expected.by_name, again.by_name):
            raise _still_written(f"{listed(moved)} changed")
    check_generated(expected, found)
    if different:
        raise CopyDiffers(
            f"the copy differs from the source in {listed(different)}. If your application had "
            "only just stopped, try again. Otherwise abort, and import again"
        )
    return await steps.compare_the_rest(record, theirs, expected, found)


async def _complete(
    steps: Steps, record: Record, link: Connection, tables: list[Table], expected: Contents
) -> Contents:
    """Copy what is not followed and has changed.  Return the copy's contents after that."""
    found = await steps.of_copy(record, tables)
    published = "SELECT schemaname, tablename FROM pg_publication_tables WHERE pubname = {}"
    followed = set(await rows(link, published, record.name))
    different = changed(expected.tables, found.tables)
    stale = [
        each
        for each in tables
        if (each.schema, each.name) not in followed and contents.key_of(each) in different
    ]
    large = changed(expected.large_objects, found.large_objects)
    if not stale and not large:
        return found
    async with (
        steps.target.connect_as_application(record) as copy,
        copy.transaction(),
        steps.suspend_constraints(copy, stale),
    ):
        for each in stale:
            await steps.watched(f"copying {each} again", contents.copy_table(link, copy, each))
        # A constraint can ask for the current role.
        await rows(copy, "SET LOCAL ROLE {}", Identifier(record.owner))
    async with steps.target.copy(record) as copy:
        await contents.copy_large_objects(link, copy, large, record.owner)
    again = await steps.of_copy(record, stale)
    return Contents({**found.tables, **again.tables}, again.large_objects)
