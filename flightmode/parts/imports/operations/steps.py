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
from typing import Any, Final, TypeVar

import psycopg

from flightmode.errors import (
    CopyDiffers,
    ImportFailed,
    ImportRefused,
    SourceNotCleaned,
    SourceUnreachable,
)
from flightmode.operations.local.progress import Caution, Report
from flightmode.parts.imports.postgres import contents, function_paths
from flightmode.parts.imports.postgres.archive import hash_schema
from flightmode.parts.imports.postgres.checks import KEPT_FREE, changed, list_kept_paths, not_empty
from flightmode.parts.imports.postgres.connections import begin_snapshot, column, reader, reason
from flightmode.parts.imports.postgres.constraints import suspend_constraints
from flightmode.parts.imports.postgres.contents import Digest
from flightmode.parts.imports.postgres.definitions import list_custom_settings
from flightmode.parts.imports.postgres.facts import Table, Theirs, listed
from flightmode.parts.imports.postgres.settings import changes_answers
from flightmode.parts.imports.postgres.source import Source
from flightmode.parts.imports.postgres.subscription import Subscription, by_hand, clean_source
from flightmode.parts.imports.postgres.target import Record, Target
from flightmode.postgres.sql.connection import Connection

T = TypeVar("T")

_PROGRESS_S: Final = 5.0
METHOD: Final = "method of comparison"
"""A key of `Record.definitions`.  Releases that did not compare whole dumps did not write it."""


@dataclass(frozen=True, slots=True)
class Contents:
    """The hashes of a database's tables and large objects."""

    tables: Mapping[str, Digest]
    large_objects: Mapping[str, str]
    views: Mapping[str, Digest] = field(default_factory=dict)
    differing_views: Sequence[str] = ()
    """The copy's materialized views that were not seen to equal the source's."""
    others: Mapping[str, object] = field(default_factory=dict)
    """The hashes of generated `tsvector` columns, and of the tables of extensions."""
    differing_others: Sequence[str] = ()

    def find_generated(self, other: "Contents") -> list[str]:
        """Name the tables that differ only in their generated columns."""
        different = changed(self.tables, other.tables)
        return [each for each in different if self.tables[each][:2] == other.tables[each][:2]]

    @property
    def by_name(self) -> dict[str, object]:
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


def check_generated(expected: Contents, found: Contents) -> None:
    """Raise CopyDiffers if the copy has computed other values from equal rows."""
    if different := expected.find_generated(found):
        raise CopyDiffers(
            f"generated columns of {listed(different)} get other values here than the source has "
            "stored. If those are out of date, compute them again there: UPDATE … SET x = x for "
            "their inputs. To keep them, run ALTER TABLE … ALTER … DROP EXPRESSION there. "
            "Then import again"
        )


def _list_readable(views: Sequence[Table]) -> list[Table]:
    """Return the materialized views that the source lets us hash."""
    return [each for each in views if each.columns]


@dataclass(frozen=True, slots=True)
class Steps:
    """An import's work on the primary."""

    target: Target
    report: Report
    jobs: int

    @property
    def dump_dir(self) -> Path:
        """Where the dump is kept until it is restored."""
        data_dir = self.target.config.data_dir
        return data_dir.with_name(f"{data_dir.name}.import")

    async def watched(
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

    async def of_source(
        self, record: Record, source: Source, link: Connection, snapshot: str, theirs: Theirs
    ) -> Contents:
        """Hash the source as the snapshot shows it.  `link` holds that snapshot."""

        @asynccontextmanager
        async def opener() -> AsyncIterator[Connection]:
            async with reader(source) as other:
                await begin_snapshot(other, snapshot)
                yield other

        views = _list_readable(theirs.views)
        hashing = contents.digests(opener, [*theirs.tables, *views], self.jobs, theirs.path)
        found = await self.watched("hashing the rows on the source", hashing)
        others = await self._hash_others(opener, record, theirs)
        of_views = {key: found.pop(key) for key in map(contents.key_of, views)}
        return Contents(found, await contents.large_objects(link), of_views, others=others)

    async def _hash_others(
        self, opener: contents.Opener, record: Record, theirs: Theirs
    ) -> dict[str, object]:
        """Hash what may differ in a copy that is still of use."""
        tables = [
            replace(each, columns=each.search_columns, generated=())
            for each in theirs.tables
            if each.search_columns
        ]
        searched = await contents.digests(opener, tables, self.jobs, theirs.path)
        async with self.target.superuser(record.name) as copy:
            extensions = await column(copy, "SELECT extname FROM pg_extension")
        async with opener() as link:
            marked = await contents.hash_extension_tables(link, extensions)
        return {f"the generated tsvector of {name}": each for name, each in searched.items()} | {
            f"the extension's table {name}": each for name, each in marked.items()
        }

    async def compare_the_rest(
        self, record: Record, theirs: Theirs, expected: Contents, found: Contents
    ) -> Contents:
        """Add the differences that make the exit status 3."""
        others = await self._hash_others(partial(self.target.copy, record), record, theirs)
        views = await self.compare_views(record, theirs.views, expected)
        different = changed(expected.others, others)
        return replace(found, differing_views=views, differing_others=different)

    async def hash_schema(
        self, source: Source, theirs: Theirs, snapshot: str | None = None
    ) -> dict[str, str]:
        """Hash all of the source that must not change while the copy follows it."""
        bin_dir = self.target.config.bin_dir
        found = await hash_schema(bin_dir, source, theirs.excluded_schemas, snapshot)
        for name, text in theirs.settings.items():
            if changes_answers(name):
                found[f"setting {name}"] = hashlib.sha256(text.encode()).hexdigest()[:12]
        return found | {METHOD: "pg_dump"}

    async def of_copy(self, record: Record, tables: Sequence[Table]) -> Contents:
        """Hash the copy."""
        hashing = contents.digests(partial(self.target.copy, record), tables, self.jobs)
        found = await self.watched("hashing the rows of the copy", hashing)
        async with self.target.copy(record) as link:
            return Contents(found, await contents.large_objects(link))

    async def refresh_views(self, record: Record, views: Sequence[Table]) -> None:
        """Compute the copy's materialized views."""
        async with self.target.connect_as_application(record) as link:
            work = contents.refresh_views(link, views)
            await self.watched("refreshing materialized views", work)

    async def compare_views(
        self, record: Record, views: Sequence[Table], expected: Contents
    ) -> list[str]:
        """Name the materialized views that differ.  PostgreSQL can't load old rows into one."""
        opener = partial(self.target.copy, record)
        hashing = contents.digests(opener, _list_readable(views), self.jobs)
        unread = [contents.key_of(each) for each in views if not each.columns]
        return changed(expected.views, await hashing) + unread

    def suspend_constraints(
        self, copy: Connection, tables: Sequence[Table]
    ) -> AbstractAsyncContextManager[None]:
        """Let rows arrive that the source holds against its own constraints."""

        def tell(name: str) -> None:
            self.report(Caution(f"Old rows break the constraint {name}, so it is now NOT VALID."))

        return suspend_constraints(copy, tell, tables)

    async def carry_over(self, record: Record, theirs: Theirs, *, of_answers: bool) -> None:
        """Copy the settings that change answers, or the others.

        The others, such as timeouts, come last, because they could stop the import itself.
        """
        wanted = {
            name: text
            for name, text in theirs.settings.items()
            if changes_answers(name) == of_answers
        }
        read = list_custom_settings(theirs.definitions)
        for name, why in (await self.target.carry_over(record, wanted)).items():
            if why is None:
                self.report(Caution(f"The database has the source's setting of {name}."))
            elif name.lower() in read:
                raise ImportFailed(
                    f"the source's code reads the setting {name}, which can't be copied: {why}. "
                    "Give it a name with a prefix of your own on the source, and import again"
                )
            else:
                self.report(Caution(f"The source's setting {name} was not copied: {why}."))

    async def lend_path(self, record: Record, theirs: Theirs) -> None:
        """Let the copy's functions find what they find on the source."""
        async with self.target.superuser(record.name) as link:
            await function_paths.lend_path(link, record.name, theirs.path, theirs.helpers)

    async def check_empty(self, record: Record) -> None:
        """Raise ImportRefused if somebody has put objects into the target database."""
        if found := await self.target.objects_in(record.database):
            raise ImportRefused(not_empty(record.database, found))

    async def put_in_place(self, record: Record, theirs: Theirs) -> None:
        """Give a copy that equals its source the name of the target database."""
        await self.check_empty(record)
        await self.carry_over(record, theirs, of_answers=False)
        await Subscription(self.target, record).switch(on=False)
        kept = list_kept_paths(theirs, self.target.config.pg_major)
        async with self.target.superuser(record.name) as link:
            await function_paths.take_path_back(link, record.name, theirs.path, kept)
        await self.target.rename(replace(record, phase="done", definitions={}))

    async def remove(self, record: Record, *, without_source: bool = False) -> None:
        """Remove all traces of an import from both servers.  May be repeated.

        Raises SourceNotCleaned.  The record then stays, so that the slot is not forgotten.
        """
        subscription = Subscription(self.target, record)
        source = await subscription.source()
        await subscription.switch(on=False)
        if source is not None and without_source:
            self.report(
                Caution(f"Run this on {source}, if it still exists: {by_hand(record.name)}")
            )
        elif source is not None:
            await self.clean(source, record)
        await subscription.drop()
        if kept := await self.target.remove(record):
            text = (
                f"Somebody wrote to the empty {record.database} meanwhile. It is now named {kept}."
            )
            self.report(Caution(text))

    async def clean(self, source: Source, record: Record) -> None:
        """Drop the slot and the publication on the source.  Raises SourceNotCleaned."""
        try:
            await clean_source(source, record.name)
        except (SourceUnreachable, psycopg.Error) as error:
            why = reason(error) if isinstance(error, psycopg.Error) else error.message
            raise SourceNotCleaned(
                f"the slot {record.name} may still be on the source, and fill its disk: {why}. "
                "If the source is gone for good, add --without-source"
            ) from None

    def delete_dump(self) -> None:
        """Delete the dump, if there is one."""
        if self.dump_dir.exists():
            shutil.rmtree(self.dump_dir)
