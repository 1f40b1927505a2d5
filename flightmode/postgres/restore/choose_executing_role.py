"""Decides which rights a statement of a restore gets.  Pure.

PostgreSQL runs the functions of checks, indexes and generated columns as the role that sends the
statement.  So each statement gets the rights of its object's owner, and never a superuser's.
All statements of one transaction share a session.  `CodeExposure` says what code could reach there.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

ALL_DATA: Final = frozenset({"pg_read_all_data", "pg_write_all_data"})
"""The roles that take the place of an owner who is a superuser."""


@dataclass(frozen=True, slots=True)
class StatementRights:
    """What a statement needs.  All names are quoted, and those of relations have their schema."""

    owner: str | None = None
    """The role whose object it creates."""
    changes: tuple[str, ...] = ()
    """The tables whose rows it reads and writes."""
    alters: tuple[str, ...] = ()
    """The relations that it must own."""
    reads: tuple[str, ...] = ()
    """Relations that it only reads.  They may have different owners."""
    references: tuple[str, ...] = ()
    """The tables to which it adds a foreign key's reference."""
    schemas: tuple[str, ...] = ()
    """The schemas of other objects that it names."""
    creates_in: str | None = None
    tablespace: str | None = None
    evaluates: tuple[str, ...] = ()
    """The types, operators and immutable functions that a definition may run at once."""
    validates: bool = False
    """Whether it tries a new check, which may call any function, on the rows."""
    uses_temp: bool = False
    """Whether it uses temporary tables.  All code in the session can read and replace those."""

    @property
    def relations(self) -> tuple[str, ...]:
        return (*self.changes, *self.alters, *self.reads, *self.references)


@dataclass(frozen=True, slots=True)
class OwnerRole:
    """A role that exists today."""

    name: str
    is_superuser: bool


def choose_roles(acting: Sequence[OwnerRole], others: Sequence[OwnerRole]) -> frozenset[str]:
    """Return the roles whose rights a statement gets.

    `acting` own what it creates or changes, and `others` what it only reads or refers to.  The code
    of each of them may run, so one ordinary role among them rules out the rights to all data.
    """
    if not acting:
        acting = sorted(others, key=lambda each: each.is_superuser)[:1]
    if acting and all(each.is_superuser for each in (*acting, *others)):
        return ALL_DATA
    return frozenset(each.name for each in acting if not each.is_superuser)


@dataclass(frozen=True, slots=True)
class CodeExposure:
    """Whose code may run in a session, and what it could reach there.

    Code can read the temporary tables of earlier statements.  It can leave temporary objects and
    settings, which make later code call it.  So the order of the statements does not matter.
    """

    code_owners: frozenset[str] = frozenset()
    roles: frozenset[str] = frozenset()
    tables: frozenset[str] = frozenset()
    """The tables that it could read, although none of `roles` owns them."""

    def __or__(self, other: CodeExposure) -> CodeExposure:
        return CodeExposure(self.code_owners | other.code_owners, self.roles | other.roles, self.tables | other.tables)
