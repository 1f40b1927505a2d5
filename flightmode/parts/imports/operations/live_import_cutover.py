"""Shows, finishes and aborts an import that follows its source."""

import asyncio
import time
from dataclasses import replace
from typing import Any, Final

import psycopg

from flightmode.errors import CopyDiffers, ImportFailed, NotFollowing, SourceNotCleaned, SourceUnreachable
from flightmode.operations.local.formatting import format_size
from flightmode.parts.imports.operations import source_writes
from flightmode.parts.imports.operations.steps import METHOD, ContentHashes, ImportSteps, check_generated_columns
from flightmode.parts.imports.postgres import compare_and_copy_rows, source_inspection
from flightmode.parts.imports.postgres.checks import describe_nonempty_target, list_changed_keys
from flightmode.parts.imports.postgres.connections import begin_snapshot, fetch_rows, open_source_session
from flightmode.parts.imports.postgres.fact_types import ImportedTable, SourceFacts, format_name_list
from flightmode.parts.imports.postgres.source_address_and_provider import ImportSource
from flightmode.parts.imports.postgres.subscription import ImportSlot, ImportSubscription, read_slot
from flightmode.parts.imports.postgres.temporary_target_database import ImportRecord
from flightmode.polling import Poll
from flightmode.postgres.sql.connection import Connection
from flightmode.postgres.sql.lift_import_workers import lift_import_workers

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


async def wait_for_catch_up(steps: ImportSteps, record: ImportRecord, link: Connection) -> None:
    """Wait until the copy has all that the source has written so far.  Raises NotFollowing."""
    subscription = ImportSubscription(steps.target, record)

    async def look() -> ImportSlot:
        if (found := await read_slot(link, record.name)) is None:
            raise NotFollowing(_SLOT_LOST, hint=_ABORT)
        return found

    slot = await look()
    goal, errors = slot.written, (await subscription.read_worker_status())[1]

    async def wait() -> None:
        nonlocal slot
        moved_s = time.monotonic()
        while slot.confirmed < goal:
            await lift_import_workers(steps.target.config)
            await asyncio.sleep(_POLL_S)
            before, slot = slot, await look()
            if slot.confirmed > before.confirmed:
                moved_s = time.monotonic()
            # One failure can be a broken connection, which heals.
            fails = (await subscription.read_worker_status())[1] > errors + 1
            if fails or time.monotonic() - moved_s > _STALLED_S:
                text = (
                    f"the copy does not apply the source's changes, and the source keeps "
                    f"{format_size(slot.retained_bytes)} of WAL for it. "
                    "Unless one huge transaction is on its way, the primary's log says why"
                )
                raise NotFollowing(text, hint=_LOG)

    async def behind() -> str:
        return f"{format_size(max(goal - slot.confirmed, 0))} of WAL to go"

    await steps.run_with_progress("applying the source's latest changes", wait(), behind)


async def _find_schema_change(
    steps: ImportSteps, record: ImportRecord, source: ImportSource, theirs: SourceFacts
) -> str:
    if METHOD not in record.definitions:
        return _OLDER_RELEASE
    now = await steps.hash_schema(source, theirs)
    if different := list_changed_keys(record.definitions, now):
        return f"the source's schema has changed in {format_name_list(different)}: abort, and import again"
    return ""


async def _find_replication_stall(record: ImportRecord, link: Connection, slot: ImportSlot) -> str:
    """A worker runs also while it waits for a lock, or fails again and again at one change."""
    if not slot.is_active or slot.confirmed >= slot.written:
        return ""
    async for _ in Poll(_SILENT_S, _POLL_S):
        if (now := await read_slot(link, record.name)) is None:
            return _SLOT_LOST
        if now.confirmed > slot.confirmed:
            return ""
    return (
        f"the copy has applied nothing for {_SILENT_S:.0f} s. "
        f"Unless one huge transaction is on its way, `{_LOG}` says why"
    )


async def describe_import(steps: ImportSteps, record: ImportRecord, *, is_running: bool) -> dict[str, Any]:
    """Look at one open import.  Its `problems` are empty only if it was seen to be well."""
    subscription, problems = ImportSubscription(steps.target, record), list[str]()
    state = record.phase if is_running or record.phase == "following" else "interrupted"
    slot = None
    if state == "interrupted":
        whole = "is complete" if record.phase == "done" else "was not imported"
        problems.append(f"{record.database} {whole}, but the clean-up is missing: run `{_ABORT}`")
    if source := await subscription.read_source():
        try:
            async with open_source_session(source) as link:
                slot = await read_slot(link, record.name)
                if state == "following" and slot:
                    theirs = await source_writes.reinspect_source(record, link)
                    problems.append(await _find_schema_change(steps, record, source, theirs))
                    problems.append(await _find_replication_stall(record, link, slot))
                elif state == "following":
                    problems.append(_SLOT_LOST)
        except (SourceUnreachable, ImportFailed) as error:
            problems.append(error.message)
    if state == "following":
        if not ((await subscription.read_worker_status())[0] and slot and slot.is_active):
            problems.append(f"no changes arrive: `{_LOG}` says why")
        if found := await steps.target.list_objects(record.database):
            problems.append(describe_nonempty_target(record.database, found))
    return {
        "database": record.database,
        "source": record.source,
        "copy": record.name,
        "state": state,
        "lag_bytes": slot and max(slot.written - slot.confirmed, 0),
        "retained_bytes": slot and slot.retained_bytes,
        "problems": [each for each in problems if each],
    }


async def finish_import(steps: ImportSteps, record: ImportRecord) -> dict[str, Any]:
    """Complete the copy, and give it its final name if it equals a source that nobody writes to.

    After CopyDiffers the import still follows, so this may be repeated.
    """
    subscription = ImportSubscription(steps.target, record)
    source = await subscription.read_source()
    if record.phase != "following" or source is None:
        raise NotFollowing(f"the import into {record.database} does not follow its source")
    await steps.check_target_empty(record)
    await steps.target.allow_role_login(record)
    async with open_source_session(source) as link:
        theirs = await source_writes.reinspect_source(record, link)
        if METHOD in record.definitions:
            # An earlier --finish may have been cut off after it took the path back.
            await steps.set_function_search_paths(record, theirs)
        await subscription.set_enabled(on=True)
        found = await _verify_copy_matches(steps, record, source, link, theirs)
        other_sessions = await source_writes.describe_other_sessions(link)
    try:
        await steps.rename_copy_to_target(record, theirs)
    except psycopg.errors.ObjectInUse:
        # The rename has failed.  A subscription that stayed off would fill the source's disk.
        await steps.set_function_search_paths(record, theirs)
        await subscription.set_enabled(on=True)
        raise
    if other_sessions:
        steps.report(other_sessions)
    try:
        await steps.remove_import(replace(record, phase="done"))
    except SourceNotCleaned as error:
        text = f"{record.database} is complete, and you can switch. But {error.message}"
        raise SourceNotCleaned(text) from None
    return {"state": "finished", "source": record.source, "database": record.database} | found.summary


def _build_still_writing_error(what: str) -> CopyDiffers:
    text = f"somebody still writes to the source: {what}. Stop your application and its jobs"
    return CopyDiffers(text, hint="flightmode import --finish")


async def _verify_copy_matches(
    steps: ImportSteps, record: ImportRecord, source: ImportSource, link: Connection, theirs: SourceFacts
) -> ContentHashes:
    """Compare the copy with a snapshot, and then show that the source has not changed since."""
    if problem := await _find_schema_change(steps, record, source, theirs):
        raise NotFollowing(problem, hint=_ABORT)
    if writer := await source_writes.find_open_writer(link):
        raise _build_still_writing_error(writer)
    tables = await source_inspection.list_tables(link, record.excluded_schemas)
    theirs = replace(theirs, tables=tables)
    baseline = await source_writes.read_baseline(link, record.excluded_schemas)
    await wait_for_catch_up(steps, record, link)
    expected = await steps.hash_source(record, source, link, await begin_snapshot(link), theirs)
    found = await _copy_unreplicated_data(steps, record, link, tables, expected)
    await link.execute("COMMIT")
    async with steps.target.connect_to_copy(record) as copy:
        await compare_and_copy_rows.set_sequence_positions(copy, baseline.positions)
        await steps.refresh_views(record, theirs.views)
        positions = await compare_and_copy_rows.read_sequence_positions(copy, baseline.sequences)
    different = list_changed_keys(baseline.positions, positions)
    different += list_changed_keys(expected.hashes_by_name, found.hashes_by_name)
    copied = source_writes.CopiedSource(source, baseline, record.definitions, tables, expected)
    if writes := await source_writes.find_writes(steps, record, link, copied):
        raise _build_still_writing_error(writes)
    check_generated_columns(expected, found)
    if different:
        raise CopyDiffers(
            f"the copy differs from the source in {format_name_list(different)}. If your application had "
            "only just stopped, try again. Otherwise abort, and import again"
        )
    return await steps.compare_noncritical_objects(record, theirs, expected, found)


async def _copy_unreplicated_data(
    steps: ImportSteps, record: ImportRecord, link: Connection, tables: list[ImportedTable], expected: ContentHashes
) -> ContentHashes:
    """Copy what is not followed and has changed.  Return the copy's contents after that."""
    found = await steps.hash_copy(record, tables)
    published = "SELECT schemaname, tablename FROM pg_publication_tables WHERE pubname = {}"
    followed = set(await fetch_rows(link, published, record.name))
    different = list_changed_keys(expected.tables, found.tables)
    stale = [
        each
        for each in tables
        if (each.schema, each.name) not in followed and compare_and_copy_rows.unique_table_key(each) in different
    ]
    large = list_changed_keys(expected.large_objects, found.large_objects)
    if not stale and not large:
        return found
    async with (
        steps.target.connect_as_application(record) as copy,
        copy.transaction(),
        steps.suspend_constraints(copy, stale),
    ):
        for each in stale:
            await steps.run_with_progress(f"copying {each} again", compare_and_copy_rows.copy_table(link, copy, each))
        # A constraint can ask for the current role.
        await fetch_rows(copy, t"SET LOCAL ROLE {record.owner:i}")
    async with steps.target.connect_to_copy(record) as copy:
        await compare_and_copy_rows.copy_large_objects(link, copy, large, record.owner)
    again = await steps.hash_copy(record, stale)
    return ContentHashes({**found.tables, **again.tables}, again.large_objects)
