"""Checks a source, and copies it into the cluster from one snapshot."""

import time
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import psycopg

from flightmode.errors import CopyDiffers, FlightmodeError, ImportFailed, ImportOpen, ImportRefused
from flightmode.operations.local.formatting import format_size
from flightmode.operations.local.progress_events import Caution
from flightmode.parts.imports.operations import source_writes
from flightmode.parts.imports.operations.live_import_cutover import wait_for_catch_up
from flightmode.parts.imports.operations.steps import ContentHashes, ImportSteps, check_generated_columns
from flightmode.parts.imports.postgres import checks, locales, source_inspection
from flightmode.parts.imports.postgres.checks import list_changed_keys
from flightmode.parts.imports.postgres.connections import begin_snapshot, fetch_rows, fetch_value, open_source_session
from flightmode.parts.imports.postgres.dump_archive import ImportDumpArchive
from flightmode.parts.imports.postgres.fact_types import ImportRequest, SourceFacts, TargetFacts, format_name_list
from flightmode.parts.imports.postgres.lift_restore_sessions import allow_lifting
from flightmode.parts.imports.postgres.search_path_dependents import find_load_order
from flightmode.parts.imports.postgres.search_path_parsing import split_path
from flightmode.parts.imports.postgres.source_address_and_provider import ImportSource
from flightmode.parts.imports.postgres.subscription import ImportSubscription, create_publication, create_slot
from flightmode.parts.imports.postgres.temporary_target_database import ImportRecord, generate_import_name


@dataclass(frozen=True, slots=True)
class ImportPlan:
    """An import, and what its checks have seen."""

    request: ImportRequest
    source: ImportSource
    theirs: SourceFacts
    ours: TargetFacts
    definitions: dict[str, str]
    """Empty if there is an obstacle."""

    def as_json(self) -> dict[str, Any]:
        """Describe the plan for the operator."""
        theirs, facts = self.theirs, (self.theirs, self.ours, self.request)
        return {
            "state": "planned",
            "source": str(self.source),
            "provider": theirs.provider.name,
            "source_major": theirs.major,
            "database": self.request.database,
            "owner": self.request.owner,
            "tables": len(theirs.tables),
            "size_bytes": theirs.size_bytes,
            "extensions": [each.name for each in theirs.extensions],
            "locales": locales.list_needed_locales(theirs, self.ours),
            "obstacles": list(checks.find_import_obstacles(*facts)),
            "notes": list(checks.list_import_notes(*facts)),
        }


async def make_plan(steps: ImportSteps, request: ImportRequest) -> ImportPlan:
    """Look at both servers, and change nothing.  Raises ImportOpen, SourceUnreachable."""
    for each in await steps.target.list_open_imports():
        if each.database == request.database and each.phase == "following":
            raise ImportOpen(f"{each.database} already follows {each.source}: finish or abort that")
    source = ImportSource.parse(request.source)
    async with open_source_session(source, refuse_pooler=not request.allow_pooler) as link:
        snapshot = await begin_snapshot(link)
        theirs = await source_inspection.inspect_source(link, source, request)
        ours = await steps.target.collect_facts(request, theirs)
        is_possible = not any(checks.find_import_obstacles(theirs, ours, request))
        definitions = await steps.hash_schema(source, theirs, snapshot) if is_possible else {}
    return ImportPlan(request, source, theirs, ours, definitions)


async def run_import(steps: ImportSteps, request: ImportRequest) -> dict[str, Any]:
    """Check, copy and compare.  Then follow the source, or give the copy its final name.

    A failure or a cancellation removes the copy, the slot and the publication.
    """
    plan = await make_plan(steps, request)
    told = plan.as_json()
    if told["obstacles"]:
        raise ImportRefused("\n".join(("the import can't begin:", *told["obstacles"])))
    if missing := told["locales"].keys() - {*request.locales}:
        raise ImportRefused(
            f"the locale {format_name_list(sorted(missing))} was not generated on the database nodes. "
            "Import again, with the release of flightmode that the nodes run"
        )
    for note in told["notes"]:
        steps.report(Caution(note))
    for each in await steps.target.list_open_imports():
        if each.database == request.database:
            steps.report("removing what an interrupted import has left")
            await steps.remove_import(each)
    record = ImportRecord(generate_import_name(), str(request.database), request.owner, str(plan.source))
    record = replace(record, excluded_schemas=plan.theirs.excluded_schemas)
    try:
        found, snapshot_wall_s = await _copy_and_verify(steps, plan, record)
        if request.follow:
            await ImportSubscription(steps.target, record).start(plan.source)
            await steps.target.save_record(replace(record, phase="following", definitions=plan.definitions))
        else:
            await steps.rename_copy_to_target(record, plan.theirs)
    except BaseException:
        await _clean_up_failed_import(steps, plan, record)
        raise
    if request.follow:
        steps.report("the copy now follows the source: only --finish or --abort ends that")
        async with open_source_session(plan.source) as link:
            await wait_for_catch_up(steps, record, link)
    else:
        await steps.remove_import(record)
    return {
        "state": "following" if request.follow else "imported",
        **{name: told[name] for name in ("source", "database", "notes")},
        **found.summary,
        "snapshot_wall_s": snapshot_wall_s,
    }


def _build_still_writing_error(what: str) -> CopyDiffers:
    return CopyDiffers(
        f"somebody still writes to the source: {what}. Nothing was imported. Stop your application, its workers "
        "and its cron jobs, and import again, or use --follow. For a trial copy that lacks those writes, "
        "add --accept writes",
        hint="flightmode import --help",
    )


async def _read_idle_source(plan: ImportPlan) -> source_writes.SourceBaseline:
    """Refuse an open transaction now, because it would fail the import at its end.  Raises CopyDiffers."""
    async with open_source_session(plan.source) as link:
        if writer := await source_writes.find_open_writer(link):
            raise _build_still_writing_error(writer)
        return await source_writes.read_baseline(link, plan.theirs.excluded_schemas)


async def _check_sequences_unused(source: ImportSource, baseline: source_writes.SourceBaseline) -> None:
    """Most writers show here, which spares the user the long restore.  Raises CopyDiffers."""
    async with open_source_session(source) as link:
        if writes := await source_writes.find_used_sequences(link, baseline):
            raise _build_still_writing_error(writes)


async def _check_source_unchanged(steps: ImportSteps, record: ImportRecord, copied: source_writes.CopiedSource) -> None:
    steps.report("checking that nobody has written to the source")
    async with open_source_session(copied.address) as link:
        if writes := await source_writes.find_writes(steps, record, link, copied):
            raise _build_still_writing_error(writes)
        if other_sessions := await source_writes.describe_other_sessions(link):
            steps.report(other_sessions)


async def _copy_and_verify(steps: ImportSteps, plan: ImportPlan, record: ImportRecord) -> tuple[ContentHashes, float]:
    """Fill the import's database, and prove that it equals the source.  Raises CopyDiffers.

    Returns the contents of the copy, and the time of its snapshot.
    """
    target, theirs, request = steps.target, plan.theirs, plan.request
    baseline = await _read_idle_source(plan) if request.needs_idle_source else None
    await target.create_role_and_database(record, theirs, locales.choose_locale(theirs, plan.ours))
    schemas = await target.create_extensions(record, theirs, plan.ours, request.extensions)
    await _check_locale_behavior(steps, plan, record)
    await steps.copy_settings(record, theirs, of_answers=True)
    archive = ImportDumpArchive(target.config.bin_dir, steps.dump_dir)

    async def restored() -> str:
        async with target.connect_as_superuser() as link:
            done = await fetch_value(link, t"SELECT pg_database_size({record.name:l})")
        return f"{format_size(done)} of about {format_size(theirs.size_bytes)}"

    steps.delete_dump()
    try:
        expected, snapshot_wall_s = await _dump_and_hash_source(steps, plan, record, archive)
        if baseline is not None:
            await _check_sequences_unused(plan.source, baseline)
        async with allow_lifting(target, record):
            restore = _restore_dump(steps, theirs, record, archive, schemas)
            await steps.run_with_progress("restoring the tables, then their indexes", restore, restored)
    finally:
        steps.delete_dump()
    await steps.refresh_views(record, theirs.views)
    async with target.connect_as_application(record) as link:
        await steps.run_with_progress("collecting statistics", link.execute("ANALYZE"))
    found = await steps.hash_copy(record, theirs.tables)
    check_generated_columns(expected, found)
    if different := list_changed_keys(expected.hashes_by_name, found.hashes_by_name):
        raise CopyDiffers(f"the restored rows differ from the source's in {format_name_list(different)}")
    async with target.connect_to_copy(record) as link:
        if different := sorted({*theirs.operators} ^ {*await source_inspection.list_operators(link, ())}):
            raise CopyDiffers(
                f"only one of the source and the copy uses the operator {format_name_list(different)}. "
                "On the source, write that comparison with OPERATOR(schema.name)"
            )
    if not request.follow:
        found = await steps.compare_noncritical_objects(record, theirs, expected, found)
    if baseline is not None:
        copied = source_writes.CopiedSource(plan.source, baseline, plan.definitions, theirs.tables, expected)
        await _check_source_unchanged(steps, record, copied)
    return found, snapshot_wall_s


async def _check_locale_behavior(steps: ImportSteps, plan: ImportPlan, record: ImportRecord) -> None:
    """Ask the empty copy itself, because PostgreSQL and ICU change their rules too."""
    if "locale" in plan.request.accept:
        return
    async with steps.target.connect_to_copy(record) as link:
        theirs, ours = plan.theirs.sample, await locales.sample_locale_behavior(link)
    if ours != theirs:
        what = "lower(), upper() or text search" if ours.order == theirs.order else "ORDER BY"
        raise ImportRefused(
            f"with the locale {plan.theirs.locale}, {what} would give other answers here than on "
            f"the source. {locales.ACCEPT}"
        )


async def _restore_dump(
    steps: ImportSteps, theirs: SourceFacts, record: ImportRecord, archive: ImportDumpArchive, schemas: list[str]
) -> None:
    """Restore the dump, so that users' expressions compute what they compute on the source."""
    target = steps.target
    restore = partial(archive.restore, target.conninfo(record), target.password, record.owner)
    equals = [each.partition(".= in ")[0] for each in theirs.operators if ".= in " in each]
    archive.prepare_sessions([*theirs.path, *split_path(", ".join(equals))] if equals else ())
    order = find_load_order(theirs.definitions, [(one.schema, one.name) for one in theirs.tables])
    stages = await archive.list_stages(schemas, order)
    await steps.set_function_search_paths(record, theirs)
    for part in stages.schema:
        await restore(part, 1)
        await steps.set_function_search_paths(record, theirs)
    async with target.connect_as_application(record) as link:
        await fetch_rows(link, t"SET ROLE {record.owner:i}")
        async with steps.suspend_constraints(link, theirs.tables):
            for part in stages.rows:
                await restore(part, steps.jobs)
            await steps.set_function_search_paths(record, theirs)
    await restore(stages.row_security, 1)


async def _dump_and_hash_source(
    steps: ImportSteps, plan: ImportPlan, record: ImportRecord, archive: ImportDumpArchive
) -> tuple[ContentHashes, float]:
    """Dump and hash the source from one snapshot, which ends before the restore begins."""
    source, theirs = plan.source, plan.theirs

    async def dumped() -> str:
        return f"{format_size(archive.size_bytes())} compressed"

    async with open_source_session(source) as link:
        if plan.request.follow:
            await ImportSubscription(steps.target, record).create_placeholder(source)
            await create_publication(source, record.name, theirs.tables)
            title = f"creating the slot {record.name}, once the source's open transactions end"
            snapshot = await steps.run_with_progress(title, create_slot(source, record.name, link))
        else:
            snapshot = await begin_snapshot(link)
        snapshot_wall_s = time.time()
        now = await steps.hash_schema(source, theirs, snapshot)
        if different := list_changed_keys(plan.definitions, now):
            raise ImportFailed(f"the source's schema has just changed: {format_name_list(different)}")
        title = f"dumping {format_size(theirs.size_bytes)} from {source}"
        await steps.run_with_progress(title, archive.dump(source, theirs, snapshot, steps.jobs), dumped)
        expected = await steps.hash_source(record, source, link, snapshot, theirs)
        # The slot replays a TRUNCATE, and --finish compares with a later snapshot.
        if not plan.request.follow and (
            names := await source_inspection.list_rewritten_tables(link, theirs.excluded_schemas)
        ):
            raise ImportFailed(
                f"somebody has truncated or rewritten {format_name_list(names)} during the dump, which may "
                "lack their rows. Stop your application and its jobs, and import again"
            )
        return expected, snapshot_wall_s


async def _clean_up_failed_import(steps: ImportSteps, plan: ImportPlan, record: ImportRecord) -> None:
    """Clean up as far as possible.  The source comes first, because our own server may be gone."""
    steps.report("removing the unfinished copy")
    try:
        if plan.request.follow:
            await steps.drop_source_replication(plan.source, record)
        await steps.remove_import(record)
    except (FlightmodeError, psycopg.Error) as error:
        steps.report(Caution(f"Run `flightmode import --abort`: the clean-up failed. {error}"))
