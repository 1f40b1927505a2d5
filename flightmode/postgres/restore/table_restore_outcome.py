"""What a restore of tables brings back, and what it leaves to the operator."""

from dataclasses import dataclass

from flightmode.postgres.sql.templates import quote_qualified_name


@dataclass(frozen=True, slots=True)
class SourceTable:
    """Where a table was found."""

    database: str
    schema: str
    name: str
    owner: str

    @property
    def quoted_name(self) -> str:
        """The quoted name with its schema."""
        return quote_qualified_name(self.schema, self.name)


@dataclass(frozen=True, slots=True)
class RestoredTable:
    """A table that comes back into the cluster."""

    table: SourceTable
    rows: int
    source: SourceTable
    """The table whose rows it has.  It differs from `table` only with `--into`."""


@dataclass(frozen=True, slots=True)
class UnrestoredObject:
    """An object that belonged to the tables, and does not come back."""

    what: str
    why: str
    sql: str
    """The statements that add it, once the cause is removed."""


@dataclass(frozen=True, slots=True)
class TableRestoreOutcome:
    """What comes back into one database.  A plan predicts it, and applying the plan returns it."""

    database: str
    tables: tuple[RestoredTable, ...]
    objects: tuple[str, ...] = ()
    """What comes back besides the tables, such as `view public.open_orders`."""
    missing: tuple[UnrestoredObject, ...] = ()
    notes: tuple[str, ...] = ()
    """Sentences for the operator: about sequences, subscribers and dropped roles."""

    @property
    def missing_descriptions(self) -> list[str]:
        """What is missing, and why.  The restore is then done only in part."""
        return [f"{each.what}: {each.why}" for each in self.missing]
