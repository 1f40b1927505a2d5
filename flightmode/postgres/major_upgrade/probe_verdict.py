"""Judges a copy's answers before and after its upgrade.  Pure."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from flightmode.model.postgres.upgrade_disk_state import UpgradeObstacle

SET_PATH: Final = (
    "if it calls a function that names objects without their schema, run "
    "ALTER FUNCTION ... SET search_path = public, or the schemas that it needs"
)
_STORE_LATER: Final = (
    "index the expression instead of storing it, or drop this now, and create it again after the upgrade"
)
_SHOWN: Final = 400


class UpgradeProbeKind(StrEnum):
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
    UpgradeProbeKind.ANALYZE: "ANALYZE of",
    UpgradeProbeKind.REFRESH: "REFRESH of",
    UpgradeProbeKind.GENERATED: "the expression of the column",
    UpgradeProbeKind.EXCLUSION: "the expression of the constraint",
    UpgradeProbeKind.LEXEMES: "the search for the source text of the column",
    UpgradeProbeKind.LETTERS: "the folding of the letters in",
    UpgradeProbeKind.INDEX: "amcheck of the index",
}
_DIFFERS: Final = {
    UpgradeProbeKind.REFRESH: ("REFRESH gives {} other rows", f"{SET_PATH}; otherwise {_STORE_LATER}"),
    UpgradeProbeKind.GENERATED: ("the expression of {} gives other values than are stored", _STORE_LATER),
    UpgradeProbeKind.EXCLUSION: (
        "the expression of {} gives other values than its index holds",
        "drop this constraint now, and create it again after the upgrade",
    ),
    UpgradeProbeKind.LEXEMES: ("searches would miss words that are stored in {}", _STORE_LATER),
}


@dataclass(frozen=True, slots=True)
class UpgradeProbe:
    """Statements that try one object, in a transaction that is rolled back."""

    kind: UpgradeProbeKind
    database: str
    owner: int
    name: str
    statements: tuple[bytes, ...]
    is_skipped: bool = False
    """The object may call the code of a role that lacks the rights of the object's owner."""


@dataclass(frozen=True, slots=True)
class UpgradeProbeResult:
    """The rows of a probe's last statement, or its error."""

    rows: tuple[tuple[object, ...], ...] = ()
    error: str = ""
    is_unknown: bool = False
    """It ran out of time, which says nothing of the object."""


def judge_schema_check(probe: UpgradeProbe, answer: UpgradeProbeResult) -> UpgradeObstacle | None:
    """Return the obstacle at which pg_upgrade would fail.  It judges other errors itself."""
    if "during inlining" not in answer.error:
        return None
    problem = f"pg_upgrade can't create {probe.name} again ({answer.error[-_SHOWN:]})"
    return UpgradeObstacle(probe.kind, problem, SET_PATH)


def compare_probe_results(
    probe: UpgradeProbe, before: UpgradeProbeResult | None, after: UpgradeProbeResult, major: int
) -> UpgradeObstacle | str | None:
    """Return an obstacle, a doubt, or None if all is well.  An index has no `before`."""
    act = f"{_ACTS[probe.kind]} {probe.name}"
    if before is not None and before.error and not probe.is_skipped:
        return f"{act} was not checked, because it fails today: {before.error[:_SHOWN]}"
    if after.is_unknown:
        return f"{act} was not checked: {after.error[:_SHOWN]}"
    if after.error:
        remedy = f"{SET_PATH}; otherwise REINDEX it" if probe.kind is UpgradeProbeKind.INDEX else SET_PATH
        problem = f"{act} fails in PostgreSQL {major} ({after.error[:_SHOWN]})"
        return UpgradeObstacle(probe.kind, problem, remedy)
    if before is None or before.rows == after.rows:
        if probe.kind is UpgradeProbeKind.LEXEMES and after.rows and (count := after.rows[-1][-1]):
            return (
                f"no text in the database yields {count} of the words in {probe.name}, so "
                "searches may miss them. Compute that column again after the upgrade"
            )
        return None
    if probe.kind is UpgradeProbeKind.LETTERS:
        return (
            f"in PostgreSQL {major}, unaccent, lower or upper give other results for letters "
            f"in {probe.name}. If you store such results, compute them again after the upgrade"
        )
    problem, remedy = _DIFFERS[probe.kind]
    return UpgradeObstacle(probe.kind, f"in PostgreSQL {major}, {problem.format(probe.name)}", remedy)
