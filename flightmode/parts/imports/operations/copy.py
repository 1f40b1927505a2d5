"""Checks a source, and copies it into the cluster from one snapshot."""

import time
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import psycopg
from psycopg.sql import Identifier

from flightmode.errors import (
    CopyDiffers,
    FlightmodeError,
    ImportFailed,
    ImportOpen,
    ImportRefused,
)
from flightmode.operations.local.formatting import size
from flightmode.operations.local.progress import Caution
from flightmode.parts.imports.operations.follow import catch_up
from flightmode.parts.imports.operations.steps import Contents, Steps, check_generated
from flightmode.parts.imports.postgres import checks, locales, survey
from flightmode.parts.imports.postgres.archive import Archive
from flightmode.parts.imports.postgres.checks import changed
from flightmode.parts.imports.postgres.connections import begin_snapshot, reader, rows, value
from flightmode.parts.imports.postgres.definitions import find_load_order
from flightmode.parts.imports.postgres.facts import Ours, Request, Theirs, listed
from flightmode.parts.imports.postgres.search_path import split_path
from flightmode.parts.imports.postgres.source import Source
from flightmode.parts.imports.postgres.subscription import Subscription, create_slot, publish
from flightmode.parts.imports.postgres.target import Record, new_name


@dataclass(frozen=True, slots=True)
class Plan:
    """An import, and what its checks have seen."""

    request: Request
    source: Source
    theirs: Theirs
    ours: Ours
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
            "obstacles": list(checks.obstacles(*facts)),
            "notes": list(checks.notes(*facts)),
        }


async def make_plan(steps: Steps, request: Request) -> Plan:
    """Look at both servers, and change nothing.  Raises ImportOpen, SourceUnreachable."""
    for each in await steps.target.records():
        if each.database == request.database and each.phase == "following":
            raise ImportOpen(f"{each.database} already follows {each.source}: finish or abort that")
    source = Source.parse(request.source)
    async with reader(source, refuse_pooler=not request.allow_pooler) as link:
        snapshot = await begin_snapshot(link)
        theirs = await survey.survey(link, source, request)
        ours = await steps.target.describe(request, theirs)
        is_possible = not any(checks.obstacles(theirs, ours, request))
        definitions = await steps.hash_schema(source, theirs, snapshot) if is_possible else {}
    return Plan(request, source, theirs, ours, definitions)


async def run_import(steps: Steps, request: Request) -> dict[str, Any]:
    """Check, copy and compare.  Then follow the source, or give the copy its final name.

    A failure or a cancellation removes the copy, the slot and the publication.
    """
    plan = await make_plan(steps, request)
    told = plan.as_json()
    if told["obstacles"]:
        raise ImportRefused("\n".join(("the import can't begin:", *told["obstacles"])))
    if missing := told["locales"].keys() - {*request.locales}:
        raise ImportRefused(
            f"the locale {listed(sorted(missing))} was not generated on the database nodes. "
            "Import again, with the release of flightmode that the nodes run"
        )
    for note in told["notes"]:
        steps.report(Caution(note))
    for each in await steps.target.records():
        if each.database == request.database:
            steps.report("removing what an interrupted import has left")
            await steps.remove(each)
    record = Record(new_name(), str(request.database), request.owner, str(plan.source))
    record = replace(record, excluded_schemas=plan.theirs.excluded_schemas)
    try:
        found, snapshot_wall_s = await _copy(steps, plan, record)
        if request.follow:
            await Subscription(steps.target, record).start(plan.source)
            await steps.target.save(
                replace(record, phase="following", definitions=plan.definitions)
            )
        else:
            await steps.put_in_place(record, plan.theirs)
    except BaseException:
        await _give_up(steps, plan, record)
        raise
    if request.follow:
        steps.report("the copy now follows the source: only --finish or --abort ends that")
        async with reader(plan.source) as link:
            await catch_up(steps, record, link)
    else:
        await steps.remove(record)
    return {
        "state": "following" if request.follow else "imported",
        **{name: told[name] for name in ("source", "database", "notes")},
        **found.summary,
        "snapshot_wall_s": snapshot_wall_s,
    }


async def _copy(steps: Steps, plan: Plan, record: Record) -> tuple[Contents, float]:
    """Fill the import's database, and prove that it equals the snapshot.  Raises CopyDiffers."""
    target, theirs, request = steps.target, plan.theirs, plan.request
    await target.create(record, theirs, locales.choose_locale(theirs, plan.ours))
    schemas = await target.create_extensions(record, theirs, plan.ours, request.extensions)
    await _check_text_rules(steps, plan, record)
    await steps.carry_over(record, theirs, of_answers=True)
    archive = Archive(target.config.bin_dir, steps.dump_dir)

    async def restored() -> str:
        async with target.superuser() as link:
            done = await value(link, "SELECT pg_database_size({})", record.name)
        return f"{size(done)} of about {size(theirs.size_bytes)}"

    steps.delete_dump()
    try:
        expected, snapshot_wall_s = await _dump(steps, plan, record, archive)
        restore = _restore(steps, theirs, record, archive, schemas)
        await steps.watched("restoring the tables, then their indexes", restore, restored)
    finally:
        steps.delete_dump()
    await steps.refresh_views(record, theirs.views)
    async with target.connect_as_application(record) as link:
        await steps.watched("collecting statistics", link.execute("ANALYZE"))
    found = await steps.of_copy(record, theirs.tables)
    check_generated(expected, found)
    if different := changed(expected.by_name, found.by_name):
        raise CopyDiffers(f"the restored rows differ from the source's in {listed(different)}")
    async with target.copy(record) as link:
        if different := sorted({*theirs.operators} ^ {*await survey.list_operators(link, ())}):
            raise CopyDiffers(
                f"only one of the source and the copy uses the operator {listed(different)}. "
                "On the source, write that comparison with OPERATOR(schema.name)"
            )
    if not request.follow:
        found = await steps.compare_the_rest(record, theirs, expected, found)
    return found, snapshot_wall_s


async def _check_text_rules(steps: Steps, plan: Plan, record: Record) -> None:
    """Ask the empty copy itself, because PostgreSQL and ICU change their rules too."""
    if "locale" in plan.request.accept:
        return
    async with steps.target.copy(record) as link:
        theirs, ours = plan.theirs.sample, await locales.sample_text(link)
    if ours != theirs:
        what = "lower(), upper() or text search" if ours.order == theirs.order else "ORDER BY"
        raise ImportRefused(
            f"with the locale {plan.theirs.locale}, {what} would give other answers here than on "
            f"the source. {locales.ACCEPT}"
        )


async def _restore(
    steps: Steps, theirs: Theirs, record: Record, archive: Archive, schemas: list[str]
) -> None:
    """Restore the dump, so that users' expressions compute what they compute on the source."""
    target = steps.target
    restore = partial(archive.restore, target.conninfo(record), target.password, record.owner)
    if equals := [each.partition(".= in ")[0] for each in theirs.operators if ".= in " in each]:
        archive.set_path([*theirs.path, *split_path(", ".join(equals))])
    order = find_load_order(theirs.definitions, [(one.schema, one.name) for one in theirs.tables])
    stages = await archive.list_stages(schemas, order)
    await steps.lend_path(record, theirs)
    for part in stages.schema:
        await restore(part, 1)
        await steps.lend_path(record, theirs)
    async with target.connect_as_application(record) as link:
        await rows(link, "SET ROLE {}", Identifier(record.owner))
        async with steps.suspend_constraints(link, theirs.tables):
            for part in stages.rows:
                await restore(part, steps.jobs)
            await steps.lend_path(record, theirs)
    await restore(stages.row_security, 1)


async def _dump(
    steps: Steps, plan: Plan, record: Record, archive: Archive
) -> tuple[Contents, float]:
    """Dump and hash the source from one snapshot, which ends before the restore begins."""
    source, theirs = plan.source, plan.theirs

    async def dumped() -> str:
        return f"{size(archive.size_bytes())} compressed"

    async with reader(source) as link:
        if plan.request.follow:
            await Subscription(steps.target, record).prepare(source)
            await publish(source, record.name, theirs.tables)
            title = f"creating the slot {record.name}, once the source's open transactions end"
            snapshot = await steps.watched(title, create_slot(source, record.name, link))
        else:
            snapshot = await begin_snapshot(link)
        snapshot_wall_s = time.time()
        now = await steps.hash_schema(source, theirs, snapshot)
        if different := changed(plan.definitions, now):
            raise ImportFailed(f"the source's schema has just changed: {listed(different)}")
        title = f"dumping {size(theirs.size_bytes)} from {source}"
        await steps.watched(title, archive.dump(source, theirs, snapshot, steps.jobs), dumped)
        expected = await steps.of_source(record, source, link, snapshot, theirs)
        # The slot replays a TRUNCATE, and --finish compares with a later snapshot.
        if not plan.request.follow and (
            names := await survey.rewritten(link, theirs.excluded_schemas)
        ):
            raise ImportFailed(
                f"somebody has truncated or rewritten {listed(names)} during the dump, which may "
                "lack their rows. Stop your application and its jobs, and import again"
            )
        return expected, snapshot_wall_s


async def _give_up(steps: Steps, plan: Plan, record: Record) -> None:
    """Clean up as far as possible.  The source comes first, because our own server may be gone."""
    steps.report("removing the unfinished copy")
    try:
        if plan.request.follow:
            await steps.clean(plan.source, record)
        await steps.remove(record)
    except (FlightmodeError, psycopg.Error) as error:
        steps.report(Caution(f"Run `flightmode import --abort`: the clean-up failed. {error}"))
