"""The steps that the actions of an import share."""

import asyncio
import hashlib
import shutil
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import psycopg

from flightmode.errors import CopyDiffers, ImportFailed, ImportRefused, SourceNotCleaned, SourceUnreachable
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.imports.postgres import compare_and_copy_rows, temporary_function_search_path
from flightmode.parts.imports.postgres.checks import (
    KEPT_FREE,
    describe_nonempty_target,
    list_changed_keys,
    list_path_bound_functions,
)
from flightmode.parts.imports.postgres.compare_and_copy_rows import Digest
from flightmode.parts.imports.postgres.connections import (
    begin_snapshot,
    fetch_column,
    format_error,
    open_source_session,
)
from flightmode.parts.imports.postgres.copy_database_settings import can_affect_results
from flightmode.parts.imports.postgres.dump_archive import hash_schema
from flightmode.parts.imports.postgres.fact_types import ImportedTable, SourceFacts, format_name_list
from flightmode.parts.imports.postgres.search_path_dependents import list_custom_settings
from flightmode.parts.imports.postgres.source_address_and_provider import ImportSource
from flightmode.parts.imports.postgres.subscription import (
    ImportSubscription,
    drop_slot_and_publication,
    manual_cleanup_sql,
)
from flightmode.parts.imports.postgres.suspend_constraints import suspend_constraints
from flightmode.parts.imports.postgres.temporary_target_database import ImportRecord, ImportTarget
from flightmode.postgres.sql.connection import Connection

_PROGRESS_S: Final = 5.0
METHOD: Final = "method of comparison"
"""A key of `ImportRecord.definitions`.  Releases that did not compare whole dumps did not write it."""


@dataclass(frozen=True, slots=True)
class ContentHashes:
    """The hashes of a database's tables and large objects."""

    tables: Mapping[str, Digest]
    large_objects: Mapping[str, str]
    views: Mapping[str, Digest] = field(default_factory=dict)
    differing_views: Sequence[str] = ()
    """The copy's materialized views that were not seen to equal the source's."""
    others: Mapping[str, object] = field(default_factory=dict)
    """The hashes of generated `tsvector` columns, and of the tables of extensions."""
    differing_others: Sequence[str] = ()

    def find_generated_mismatches(self, other: ContentHashes) -> list[str]:
        """Name the tables that differ only in their generated columns."""
        different = list_changed_keys(self.tables, other.tables)
        return [each for each in different if self.tables[each][:2] == other.tables[each][:2]]

    @property
    def hashes_by_name(self) -> dict[str, object]:
        """Everything, under the names that a message uses."""
        large = {f"large object {oid}": each for oid, each in self.large_objects.items()}
        return {**self.tables, **large}

    @property
    def summary(self) -> dict[str, Any]:
        """What the command's result says about them."""
        rows = sum(count for count, *_ in self.tables.values())
        return {
            "tables": len(self.tables),
            "rows": rows,
            "large_objects": len(self.large_objects),
            "differing_views": list(self.differing_views),
            "differing_others": list(self.differing_others),
        }


def check_generated_columns(expected: ContentHashes, found: ContentHashes) -> None:
    """Raise CopyDiffers if the copy has computed other values from equal rows."""
    if different := expected.find_generated_mismatches(found):
        raise CopyDiffers(
            f"generated columns of {format_name_list(different)} get other values here than the source has "
            "stored. If those are out of date, compute them again there: UPDATE … SET x = x for "
            "their inputs. To keep them, run ALTER TABLE … ALTER … DROP EXPRESSION there. "
            "Then import again"
        )


def _list_readable_views(views: Sequence[ImportedTable]) -> list[ImportedTable]:
    """Return the materialized views that the source lets us hash."""
    return [each for each in views if each.columns]


@dataclass(frozen=True, slots=True)
class ImportSteps:
    """An import's work on the primary."""

    target: ImportTarget
    report: Report
    jobs: int

    @property
    def dump_dir(self) -> Path:
        """Where the dump is kept until it is restored."""
        data_dir = self.target.config.data_dir
        return data_dir.with_name(f"{data_dir.name}.import")

    async def run_with_progress[T](
        self, title: str, work: Awaitable[T], amount: Callable[[], Awaitable[str]] | None = None
    ) -> T:
        """Report the progress of a long step, and cancel it before it fills the disk."""
        self.report(title)
        began_s, task = time.monotonic(), asyncio.ensure_future(work)
        try:
            while not (await asyncio.wait({task}, timeout=_PROGRESS_S))[0]:
                disk = shutil.disk_usage(self.target.config.data_dir)
                if disk.free < disk.total * KEPT_FREE:
                    raise ImportFailed("the primary's disk is almost full, so the import stopped")
                so_far = f": {await amount()}" if amount else ""
                self.report(f"  {time.monotonic() - began_s:4.0f} s{so_far}")
            return task.result()
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    async def hash_source(
        self, record: ImportRecord, source: ImportSource, link: Connection, snapshot: str, theirs: SourceFacts
    ) -> ContentHashes:
        """Hash the source as the snapshot shows it.  `link` holds that snapshot."""

        @asynccontextmanager
        async def opener() -> AsyncIterator[Connection]:
            async with open_source_session(source) as other:
                await begin_snapshot(other, snapshot)
                yield other

        views = _list_readable_views(theirs.views)
        hashing = compare_and_copy_rows.hash_tables(opener, [*theirs.tables, *views], self.jobs, theirs.path)
        found = await self.run_with_progress("hashing the rows on the source", hashing)
        others = await self._hash_noncritical_objects(opener, record, theirs)
        of_views = {key: found.pop(key) for key in map(compare_and_copy_rows.unique_table_key, views)}
        return ContentHashes(found, await compare_and_copy_rows.hash_large_objects(link), of_views, others=others)

    async def _hash_noncritical_objects(
        self, opener: compare_and_copy_rows.Opener, record: ImportRecord, theirs: SourceFacts
    ) -> dict[str, object]:
        """Hash what may differ in a copy that is still of use."""
        tables = [
            replace(each, columns=each.search_columns, generated=()) for each in theirs.tables if each.search_columns
        ]
        searched = await compare_and_copy_rows.hash_tables(opener, tables, self.jobs, theirs.path)
        async with self.target.connect_as_superuser(record.name) as copy:
            extensions = await fetch_column(copy, "SELECT extname FROM pg_extension")
        async with opener() as link:
            marked = await compare_and_copy_rows.hash_extension_tables(link, extensions)
        return {f"the generated tsvector of {name}": each for name, each in searched.items()} | {
            f"the extension's table {name}": each for name, each in marked.items()
        }

    async def compare_noncritical_objects(
        self, record: ImportRecord, theirs: SourceFacts, expected: ContentHashes, found: ContentHashes
    ) -> ContentHashes:
        """Add the differences that make the exit status 3."""
        others = await self._hash_noncritical_objects(partial(self.target.connect_to_copy, record), record, theirs)
        views = await self.compare_views(record, theirs.views, expected)
        different = list_changed_keys(expected.others, others)
        return replace(found, differing_views=views, differing_others=different)

    async def hash_schema(
        self, source: ImportSource, theirs: SourceFacts, snapshot: str | None = None
    ) -> dict[str, str]:
        """Hash all of the source that must not change while the copy follows it."""
        bin_dir = self.target.config.bin_dir
        found = await hash_schema(bin_dir, source, theirs.excluded_schemas, snapshot)
        for name, text in theirs.settings.items():
            if can_affect_results(name):
                found[f"setting {name}"] = hashlib.sha256(text.encode()).hexdigest()[:12]
        return found | {METHOD: "pg_dump"}

    async def hash_copy(self, record: ImportRecord, tables: Sequence[ImportedTable]) -> ContentHashes:
        """Hash the copy."""
        hashing = compare_and_copy_rows.hash_tables(partial(self.target.connect_to_copy, record), tables, self.jobs)
        found = await self.run_with_progress("hashing the rows of the copy", hashing)
        async with self.target.connect_to_copy(record) as link:
            return ContentHashes(found, await compare_and_copy_rows.hash_large_objects(link))

    async def refresh_views(self, record: ImportRecord, views: Sequence[ImportedTable]) -> None:
        """Compute the copy's materialized views."""
        async with self.target.connect_as_application(record) as link:
            work = compare_and_copy_rows.refresh_views(link, views)
            await self.run_with_progress("refreshing materialized views", work)

    async def compare_views(
        self, record: ImportRecord, views: Sequence[ImportedTable], expected: ContentHashes
    ) -> list[str]:
        """Name the materialized views that differ.  PostgreSQL can't load old rows into one."""
        opener = partial(self.target.connect_to_copy, record)
        hashing = compare_and_copy_rows.hash_tables(opener, _list_readable_views(views), self.jobs)
        unread = [compare_and_copy_rows.unique_table_key(each) for each in views if not each.columns]
        return list_changed_keys(expected.views, await hashing) + unread

    def suspend_constraints(
        self, copy: Connection, tables: Sequence[ImportedTable]
    ) -> AbstractAsyncContextManager[None]:
        """Let rows arrive that the source holds against its own constraints."""

        def tell(name: str) -> None:
            self.report(Caution(f"Old rows break the constraint {name}, so it is now NOT VALID."))

        return suspend_constraints(copy, tell, tables)

    async def copy_settings(self, record: ImportRecord, theirs: SourceFacts, *, of_answers: bool) -> None:
        """Copy the settings that change answers, or the others.

        The others, such as timeouts, come last, because they could stop the import itself.
        """
        wanted = {name: text for name, text in theirs.settings.items() if can_affect_results(name) == of_answers}
        read = list_custom_settings(theirs.definitions)
        for name, why in (await self.target.apply_settings(record, wanted)).items():
            if why is None:
                self.report(Caution(f"The database has the source's setting of {name}."))
            elif name.lower() in read:
                raise ImportFailed(
                    f"the source's code reads the setting {name}, which can't be copied: {why}. "
                    "Give it a name with a prefix of your own on the source, and import again"
                )
            else:
                self.report(Caution(f"The source's setting {name} was not copied: {why}."))

    async def set_function_search_paths(self, record: ImportRecord, theirs: SourceFacts) -> None:
        """Let the copy's functions find what they find on the source."""
        async with self.target.connect_as_superuser(record.name) as link:
            await temporary_function_search_path.set_temporary_paths(link, record.name, theirs.path, theirs.helpers)

    async def check_target_empty(self, record: ImportRecord) -> None:
        """Raise ImportRefused if somebody has put objects into the target database."""
        if found := await self.target.list_objects(record.database):
            raise ImportRefused(describe_nonempty_target(record.database, found))

    async def rename_copy_to_target(self, record: ImportRecord, theirs: SourceFacts) -> None:
        """Give a copy that equals its source the name of the target database."""
        await self.check_target_empty(record)
        await self.copy_settings(record, theirs, of_answers=False)
        await ImportSubscription(self.target, record).set_enabled(on=False)
        kept = list_path_bound_functions(theirs, self.target.config.pg_major)
        async with self.target.connect_as_superuser(record.name) as link:
            await temporary_function_search_path.reset_temporary_paths(link, record.name, theirs.path, kept)
        await self.target.rename_copy(replace(record, phase="done", definitions={}))

    async def remove_import(self, record: ImportRecord, *, without_source: bool = False) -> None:
        """Remove all traces of an import from both servers.  May be repeated.

        Raises SourceNotCleaned.  The record then stays, so that the slot is not forgotten.
        """
        subscription = ImportSubscription(self.target, record)
        source = await subscription.read_source()
        await subscription.set_enabled(on=False)
        if record.phase == "done":
            await subscription.remove_guard()
        if source is not None and without_source:
            self.report(Caution(f"Run this on {source}, if it still exists: {manual_cleanup_sql(record.name)}"))
        elif source is not None:
            await self.drop_source_replication(source, record)
        await subscription.drop()
        if kept := await self.target.drop_leftovers(record):
            text = f"Somebody wrote to the empty {record.database} meanwhile. It is now named {kept}."
            self.report(Caution(text))

    async def drop_source_replication(self, source: ImportSource, record: ImportRecord) -> None:
        """Drop the slot and the publication on the source.  Raises SourceNotCleaned."""
        try:
            await drop_slot_and_publication(source, record.name)
        except (SourceUnreachable, psycopg.Error) as error:
            why = format_error(error) if isinstance(error, psycopg.Error) else error.message
            raise SourceNotCleaned(
                f"the slot {record.name} may still be on the source, and fill its disk: {why}. "
                "If the source is gone for good, add --without-source"
            ) from None

    def delete_dump(self) -> None:
        """Delete the dump, if there is one."""
        if self.dump_dir.exists():
            shutil.rmtree(self.dump_dir)
