"""Decides whether what a command said fits what it did.  Pure."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum

from bench.databases.schema_comparison import Difference

_DERIVED = ("answer to", "view", "materialized view", "REFRESH", "index", "visible rows")
"""These differ whenever the rows below them do."""


class Grade(StrEnum):
    EQUAL = "equal"
    REFUSED = "refused"
    IN_PART = "in part"
    FAULT = "fault"


@dataclass(frozen=True, slots=True)
class Verdict:
    """How one command has dealt with one case."""

    command: str
    seed: int
    grade: Grade
    kind: str = ""
    """Groups faults."""
    details: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class Trial:
    """One command and one case.  Each method is one way in which the command can end."""

    command: str
    seed: int

    def _fault(self, what: str, differences: Sequence[Difference], *said: str) -> Verdict:
        kinds = sorted({each.kind for each in differences})
        causes = [each for each in kinds if each not in _DERIVED] or kinds
        details = (*said, *map(str, differences))
        return Verdict(self.command, self.seed, Grade.FAULT, f"{what} {causes[0]}", details)

    def judge_success(self, differences: Sequence[Difference]) -> Verdict:
        if differences:
            return self._fault("success with other", differences)
        return Verdict(self.command, self.seed, Grade.EQUAL)

    def judge_refusal(self, why: str, changes: Sequence[Difference] = ()) -> Verdict:
        if changes:
            return self._fault("refusal that changed", changes, why)
        return Verdict(self.command, self.seed, Grade.REFUSED, details=(why,))

    def judge_failure(self, why: str) -> Verdict:
        return Verdict(self.command, self.seed, Grade.FAULT, "failure after the plan", (why,))

    def judge_part(self, said: Sequence[str], differences: Sequence[Difference]) -> Verdict:
        """`said` is what the command has named as missing."""
        text = " ".join(said).replace('"', "")
        unnamed = [each for each in differences if not _is_named(each, text)]
        if len(unnamed) < len(differences):
            unnamed = [each for each in unnamed if each.kind not in _DERIVED]
        if unnamed:
            return self._fault("in part without naming", unnamed, *said)
        return Verdict(self.command, self.seed, Grade.IN_PART, details=tuple(said))


def _is_named(difference: Difference, text: str) -> bool:
    """A partition, an index or a sequence counts as named with its table, whose name begins its."""
    name = (difference.subject.partition(".")[2] or difference.subject).replace('"', "")
    table = name.removeprefix("TABLE ").removeprefix("COLUMN ").partition("_")[0]
    if difference.kind in ("rows", "sequence") and not name.endswith(("_low", "_rest")):
        return name in text
    return (table or difference.kind.removesuffix("s")) in text
