"""Judges a copy's answers before and after its upgrade.  Pure."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from flightmode.model.major_directory import LEFT, Obstacle

SET_PATH: Final = (
    "if it calls a function that names objects without their schema, run "
    "ALTER FUNCTION ... SET search_path = public, or the schemas that it needs"
)
_STORE_LATER: Final = (
    "index the expression instead of storing it, or drop this now, and create it again after the "
    "upgrade"
)
_SHOWN: Final = 400


class Kind(StrEnum):
    """What a probe does.  The value names its obstacle."""

    ANALYZE = "analyze"
    REFRESH = "refresh"
    GENERATED = "generated"
    EXCLUSION = "exclusion"
    LEXEMES = "lexemes"
    LETTERS = "letters"
    INDEX = "index"
    SCHEMA = "schema"


_ACTS: Final = {
    Kind.ANALYZE: "ANALYZE of",
    Kind.REFRESH: "REFRESH of",
    Kind.GENERATED: "the expression of the column",
    Kind.EXCLUSION: "the expression of the constraint",
    Kind.LEXEMES: "the search for the source text of the column",
    Kind.LETTERS: "the folding of the letters in",
    Kind.INDEX: "amcheck of the index",
}
_DIFFERS: Final = {
    Kind.REFRESH: ("REFRESH gives {} other rows", f"{SET_PATH}; otherwise {_STORE_LATER}"),
    Kind.GENERATED: ("the expression of {} gives other values than are stored", _STORE_LATER),
    Kind.EXCLUSION: (
        "the expression of {} gives other values than its index holds",
        "drop this constraint now, and create it again after the upgrade",
    ),
    Kind.LEXEMES: ("searches would miss words that are stored in {}", _STORE_LATER),
}


@dataclass(frozen=True, slots=True)
class Probe:
    """Statements that try one object, in a transaction that is rolled back."""

    kind: Kind
    database: str
    owner: int
    name: str
    statements: tuple[bytes, ...]
    is_skipped: bool = False
    """The object may call the code of a role that lacks the rights of the object's owner."""


@dataclass(frozen=True, slots=True)
class Answer:
    """The rows of a probe's last statement, or its error."""

    rows: tuple[tuple[object, ...], ...] = ()
    error: str = ""
    is_unknown: bool = False
    """It ran out of time, which says nothing of the object."""


def judge_schema(probe: Probe, answer: Answer) -> Obstacle | None:
    """Return the obstacle at which pg_upgrade would fail.  It judges other errors itself."""
    if "during inlining" not in answer.error:
        return None
    problem = f"pg_upgrade can't create {probe.name} again ({answer.error[-_SHOWN:]})"
    return Obstacle(probe.kind, problem, SET_PATH)


def judge_probe(
    probe: Probe, before: Answer | None, after: Answer, major: int
) -> Obstacle | str | None:
    """Return an obstacle, a doubt, or None if all is well.  An index has no `before`."""
    act = f"{_ACTS[probe.kind]} {probe.name}"
    if before is not None and before.error and not probe.is_skipped:
        return f"{LEFT}{act} was not checked, because it fails today: {before.error[:_SHOWN]}"
    if after.is_unknown:
        return f"{LEFT}{act} was not checked: {after.error[:_SHOWN]}"
    if after.error:
        remedy = f"{SET_PATH}; otherwise REINDEX it" if probe.kind is Kind.INDEX else SET_PATH
        problem = f"{act} fails in PostgreSQL {major} ({after.error[:_SHOWN]})"
        return Obstacle(probe.kind, problem, remedy)
    if before is None or before.rows == after.rows:
        if probe.kind is Kind.LEXEMES and after.rows and (count := after.rows[-1][-1]):
            return (
                f"{LEFT}no text in the database yields {count} of the words in {probe.name}, so "
                "searches may miss them. Compute that column again after the upgrade"
            )
        return None
    if probe.kind is Kind.LETTERS:
        return (
            f"{LEFT}in PostgreSQL {major}, unaccent, lower or upper give other results for letters "
            f"in {probe.name}. If you store such results, compute them again after the upgrade"
        )
    problem, remedy = _DIFFERS[probe.kind]
    return Obstacle(probe.kind, f"in PostgreSQL {major}, {problem.format(probe.name)}", remedy)
