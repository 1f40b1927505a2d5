"""What a node has proved of the outside services that it needs when another node is lost."""

from dataclasses import dataclass, replace
from typing import Final

CONFIRMED: Final = 3
"""This many failures in a row count.  Fewer may be lost requests."""
_AGAIN_S: Final = 19.0
_LATE_S: Final = 300.0
"""Enough for `CONFIRMED` tries that each run into their timeout, and a restart."""


def describe_alert_need(person: str) -> str:
    """Return the `need` of the proof that a node reaches this person's services."""
    return f"send alerts to {person}"


@dataclass(frozen=True, slots=True)
class InconclusiveProof:
    """The result of a try that shows neither that a service works nor that it fails."""

    why: str


@dataclass(frozen=True, slots=True)
class PartialProof:
    """The result of a try in which one way to meet the need has worked, and another has failed."""

    why: str


@dataclass(frozen=True, slots=True)
class ServiceProof:
    """The state of one need on one node."""

    need: str
    """What the node must be able to do, in words that follow "can"."""
    every_s: float
    good_wall_s: float | None = None
    """When it last succeeded."""
    failures: int = 0
    """How often it has failed since."""
    problem: str = ""
    """What went wrong in the last try, even if that counts as a success."""

    @property
    def has_failed(self) -> bool:
        return self.failures >= CONFIRMED

    @property
    def retry_delay_s(self) -> float:
        """How long to wait for the next try.  It doubles, because providers count failures."""
        doublings = min(max(self.failures + 1 - CONFIRMED, 0), 10)
        return min(_AGAIN_S * (1 << doublings), self.every_s) if self.failures else self.every_s

    def is_fresh(self, wall_s: float) -> bool:
        good_s = self.good_wall_s
        return good_s is not None and abs(wall_s - good_s) <= self.every_s + _LATE_S

    def record_attempt(self, problem: str | InconclusiveProof | PartialProof, wall_s: float) -> ServiceProof:
        """Return the state after one more try.  An empty `problem` is a success."""
        if isinstance(problem, InconclusiveProof):
            return ServiceProof(self.need, self.every_s, problem=problem.why)
        if isinstance(problem, PartialProof):
            return ServiceProof(self.need, self.every_s, wall_s, problem=problem.why)
        if not problem:
            return ServiceProof(self.need, self.every_s, wall_s)
        return replace(self, failures=self.failures + 1, problem=problem)


@dataclass(frozen=True, slots=True)
class NodeProofs:
    """One node's record in etcd.  It lists all its needs, also those that it has not tried yet."""

    node: str
    proofs: tuple[ServiceProof, ...] = ()
