"""The state of the deploys: which releases have served, and which change is under way."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

RELEASE_NAME: Final = r"[0-9a-z][0-9a-z-]{0,63}"
"""A release's name gets into root's commands, so it must match this pattern."""


@dataclass(frozen=True, slots=True)
class DeployDrain:
    """A drain that a deploy has made, and that the next one may therefore end."""

    machine: str
    wall_s: float
    """The nodes' time just before it."""


@dataclass(frozen=True, slots=True)
class DeployRecord:
    """The state of the deploys.  It is in etcd, and each machine has a signed copy.  Each change raises `serial`."""

    serial: int = 0
    history: tuple[str, ...] = ()
    """The releases whose deploys have succeeded, oldest first."""
    target: str = ""
    """The release of a deploy or rollback that has not ended."""
    is_rollback: bool = False
    attempt: str = ""
    """Tells two deploys of one release apart.  Each has its own migration.  It outlasts a failed first deploy."""
    drains: tuple[DeployDrain, ...] = ()
    digests: Mapping[str, str] = field(default_factory=dict)
    """The SHA-256 of each release's archive.  An older version of Flightmode has stored none."""
    held_attempt: str = ""
    """The last attempt whose migration was allowed to commit an incompatible change, and may have done so."""

    @property
    def may_be_incompatible(self) -> bool:
        """Whether the open deploy may have committed an incompatible change.  Its machine may be unable to tell."""
        return bool(self.target) and self.held_attempt == self.attempt != ""

    @property
    def good(self) -> str:
        """The release that all machines run between deploys.  Empty before the first one."""
        return self.history[-1] if self.history else ""

    @property
    def failed_first(self) -> str:
        """The release of the newest deploy, while none has succeeded."""
        return "" if self.history else self.attempt.partition(".")[0]

    @property
    def drained(self) -> frozenset[str]:
        return frozenset(drain.machine for drain in self.drains)
