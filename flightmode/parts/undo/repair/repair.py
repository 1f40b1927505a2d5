"""Compares the rows of a transaction with the cluster's, and puts them back in one transaction."""

from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

import psycopg

from flightmode.errors import FlightmodeError, PostgresError, UndoBlocked, UndoRefused, UndoUnknown
from flightmode.model.undo import Example, State, TableRepair, UserTrigger
from flightmode.parts.undo.repair import script, shape
from flightmode.parts.undo.repair.connect import Database
from flightmode.parts.undo.repair.counters import OldCounter, advance_counters, find_behind
from flightmode.parts.undo.repair.images import REPAIRED, Images
from flightmode.parts.undo.repair.script import ORPHANS, Part
from flightmode.parts.undo.repair.shape import ForeignKey, Relation, Shape
from flightmode.postgres.restore.large_objects import LargeObjects, create_large_objects
from flightmode.postgres.restore.restorer import CHECK_AT_ONCE, Restorer, open_restorer
from flightmode.postgres.restore.rights import Rights
from flightmode.postgres.restore.unvalidated import hide_unvalidated
from flightmode.postgres.restore.user_code import RightsRefused
from flightmode.postgres.sql.session import READING_TEXT

_OWN_XID: Final = "SELECT pg_current_xact_id()::xid::text::bigint"
_READING_FILES: Final = READING_TEXT | {"lc_monetary": "C"}
"""The other settings are the database's own, because a load checks the user's domains."""

Work = Callable[[Restorer], Awaitable[None]]
Transact = Callable[[Work], Awaitable[None]]
"""Runs some work in a transaction, and commits it."""


@dataclass(frozen=True, slots=True)
class Changed:
    """A table whose rows the transaction changed, as it was then."""

    images: Images
    shape: Shape


def same_table(table: Relation, today: dict[int, Relation]) -> Relation:
    """Find a table again, also if it was renamed, or dropped and restored.  Raises UndoRefused."""
    named = (each for each in today.values() if each.label == table.label)
    found = today.get(table.oid) or next(named, None)
    if found is None:
        raise UndoRefused(f"the table {table.label} was dropped since. Undo that first")
    if found.root != found.oid:
        raise UndoRefused(f"the table {table.label} has become a partition since")
    return found


def check_columns(table: Relation, then: Shape, now: Shape) -> None:
    """Raise UndoRefused if a column was added, dropped, renamed or given another type."""
    different = sorted({name for name, _ in then.types.items() ^ now.types.items()})
    if different:
        raise UndoRefused(f"columns of {table.label} have changed since: {', '.join(different)}")


@dataclass(slots=True)
class Repair:
    """The rows of one undo.  Its methods raise UndoRefused, UndoBlocked and PostgresError."""

    live: Database
    kept: Path
    """Gets the rows that are overwritten, and those that are left alone."""
    chosen: Sequence[State]
    lock_tries: int = 30
    """A try takes a second."""
    tables: list[Changed] = field(default_factory=list)
    earlier: Sequence[Path] = ()
    """The directories with the keys that earlier undos of this transaction have repaired."""
    counters: Sequence[OldCounter] = ()
    orphans: Mapping[tuple[int, str], Path] = field(default_factory=dict)
    large: LargeObjects | None = None
    """These three are as in `Difference`."""

    async def preview(self) -> list[TableRepair]:
        """Say what `apply` would do.  It blocks no client, and checks no constraint."""
        parts = await self._parts(await shape.relations_of(self.live))
        async with self._begin() as restorer, hide_unvalidated(restorer):
            await _load(restorer, parts)
            return [await self._compare(restorer, each) for each in parts]

    async def find_restarted(self) -> list[str]:
        """Name the sequences that the transaction has set back, and that are still behind."""
        if not any(each.was_restarted for each in self.counters):
            return []
        async with self._begin() as restorer:
            return await find_behind(restorer, self.counters)

    async def apply(self, transact: Transact | None = None) -> tuple[list[TableRepair], int]:
        """Put the rows back.  Return what it did, and its own xid.  Also raises UndoUnknown."""
        today = await shape.relations_of(self.live)
        parts, keys = await self._parts(today), await shape.foreign_keys(self.live, today)
        roots = {each.today.oid for each in parts}
        triggers = await shape.triggers(self.live, today, roots)
        done = list[tuple[list[TableRepair], int]]()

        async def work(restorer: Restorer) -> None:
            try:
                await _load(restorer, parts)
                await restorer.run_privileged(*script.lock(parts, self.lock_tries) if parts else ())
                rows = [await self._compare(restorer, each) for each in parts]
                # The transaction includes what its triggers and cascades did, so none may fire.
                await restorer.run_privileged(*map(script.switch, triggers))
                async with hide_unvalidated(restorer, roots):
                    await self._create_large_objects(restorer)
                    counts = [await self._replace_rows(restorer, each) for each in parts]
                await restorer.run_privileged(*(script.switch(e, back=True) for e in triggers))
                for key in keys:
                    await self._check_foreign_key(restorer, key, parts)
                for part in parts:
                    await restorer.ask(part.rights, script.verify(part))
                await advance_counters(restorer, self.counters, parts)
                rows = [replace(e, recomputed=n) for e, n in zip(rows, counts, strict=True)]
                done.append((rows, await restorer.session.value(_OWN_XID)))
            except psycopg.Error as error:
                raise _explained(error) from None

        await (transact or self._transact)(work)
        return done[0]

    @asynccontextmanager
    async def _begin(self) -> AsyncIterator[Restorer]:
        try:
            async with open_restorer(self.live.config, self.live.name) as restorer:
                await restorer.session.ask("SET lock_timeout = '30s'", "BEGIN", CHECK_AT_ONCE)
                yield restorer
        except psycopg.Error as error:
            raise _explained(error) from None

    async def _transact(self, work: Work) -> None:
        async with self._begin() as restorer:
            async with hide_unvalidated(restorer):
                await work(restorer)
            await restorer.finish()
            try:
                await restorer.session.ask("COMMIT")
            except psycopg.Error as error:
                text = "the undo has changed either everything or nothing. Repeat it to see which"
                raise UndoUnknown(f"{text}: {error}") from None

    async def _compare(self, restorer: Restorer, part: Part) -> TableRepair:
        ((line,),) = await restorer.ask(part.rights, *script.compare(part))
        await restorer.run_privileged(script.save_left_alone(part, self.kept))
        return _table_repair(part, line)

    async def _create_large_objects(self, restorer: Restorer) -> None:
        if self.large is None:
            return
        await create_large_objects(restorer, self.large)
        for grant in self.large.grants:
            # A role that was dropped needs no access.
            with suppress(psycopg.errors.UndefinedObject):
                async with restorer.session.link.transaction():
                    await restorer.run_privileged(grant)

    async def _replace_rows(self, restorer: Restorer, part: Part) -> int:
        """Return how many rows have got another generated value than they had."""
        await restorer.ask(part.rights, *script.take_out(part))
        async with restorer.act(part.rights, {}) as session:
            await session.ask(script.put_back(part))
        await restorer.run_privileged(*script.save_overwritten(part, self.kept))
        return int((await restorer.ask(part.rights, *script.count_recomputed(part)))[0][0])

    async def _check_foreign_key(
        self, restorer: Restorer, key: ForeignKey, parts: Sequence[Part]
    ) -> None:
        file = self.orphans.get((key.child.oid, key.name))
        is_new = file is None and not key.is_valid
        if not (checks := [*script.check_foreign_key(key, parts, is_new=is_new)]):
            return
        await restorer.session.ask(f"CREATE TABLE {ORPHANS} (value text)")
        if file is not None:
            await restorer.copy_from(ORPHANS, file)
        rights = Rights(reads=(key.child.written, key.parent.written), uses_temp=True)
        await restorer.ask(rights, *checks, f"DROP TABLE {ORPHANS}")

    async def _parts(self, today: dict[int, Relation]) -> list[Part]:
        parts = []
        for each in self.tables:
            table, key = same_table(each.images.table, today), each.images.key
            now = await shape.shape_of(self.live, table)
            check_columns(table, each.shape, now)
            if key is not None and key not in now.keys:
                raise UndoRefused(f"the key of {table.label} has changed since")
            name = f"{each.images.table.oid}.{REPAIRED}"
            earlier = [one / name for one in self.earlier if (one / name).exists()]
            known = dict(each.shape.triggers)
            hooks = [UserTrigger(name, after, name not in known) for name, after in now.triggers]
            parts.append(Part(each.images, table, self.chosen, earlier, tuple(hooks)))
        return parts


async def _load(restorer: Restorer, parts: Sequence[Part]) -> None:
    for part in parts:
        await restorer.ask(part.rights, *script.create_inputs(part))
        async with restorer.act(part.rights, _READING_FILES):
            for table, file in script.list_inputs(part):
                await restorer.copy_from(table, file)
        await restorer.ask(part.rights, *script.drop_unchanged(part))


def _explained(error: psycopg.Error) -> FlightmodeError:
    message = error.diag.message_primary or str(error)
    if isinstance(error, psycopg.errors.LockNotAvailable | psycopg.errors.DeadlockDetected):
        text = "nothing was changed, because another transaction keeps a table locked"
        return UndoBlocked(f"{text}. Look for it in pg_stat_activity, end it, and try again")
    if isinstance(error, psycopg.errors.RaiseException | RightsRefused):
        return UndoRefused(message)
    if isinstance(error, psycopg.OperationalError):
        return PostgresError(f"nothing was changed: {message}")
    detail = f". {error.diag.message_detail}" if error.diag.message_detail else ""
    return UndoRefused(f"the old rows do not fit today's table: {message}{detail}")


def _table_repair(part: Part, line: dict[str, Any]) -> TableRepair:
    causes, others = Counter[str](), Counter[State]()
    counts = line["counts"] or ()
    for each in counts:
        if each["state"] in part.chosen:
            causes[each["cause"]] += each["rows"]
        else:
            others[State(each["state"])] += each["rows"]
    examples = [
        Example(**each | {"state": State(each["state"])}) for each in line["examples"] or ()
    ]
    again = (e["rows"] for e in counts if e["state"] == State.UNTOUCHED and e["is_later"])
    return TableRepair(
        table=part.today.label,
        key=part.images.key.columns if part.images.key else (),
        updated=causes["updated"],
        deleted=causes["deleted"],
        inserted=causes["inserted"],
        already_back=others[State.BACK],
        left_alone=others[State.MERGEABLE] + others[State.CONFLICT],
        mergeable=others[State.MERGEABLE],
        found_back=sum(e["rows"] for e in counts if e["state"] == State.BACK and not e["is_known"]),
        overwritten=sum(
            e["rows"]
            for e in counts
            if State.CONFLICT in part.chosen and e["state"] == State.CONFLICT
        ),
        written_again=sum(again) if part.images.key and State.CONFLICT not in part.chosen else 0,
        triggers=part.triggers,
        examples=tuple(each for each in examples if each.state in part.chosen),
        left_alone_examples=tuple(each for each in examples if each.state not in part.chosen),
    )
