"""Tells a website that fails most requests from one that has lost a request.  Pure."""

from dataclasses import dataclass
from typing import Final

_RECENT: Final = 18
"""How many requests count: those of the last half minute."""
_HEALED: Final = 6
"""The trouble is over after this number of successes in a row."""


@dataclass(frozen=True, slots=True)
class SiteFailureStreak:
    """One node's requests to a site, since the first of them failed."""

    began_s: float
    failed_s: float
    """When the latest failed request was sent.  Waiting for its timeout does not count."""
    evidence: str
    recent: tuple[bool, ...]
    """Whether each of the latest requests has failed."""

    @property
    def failing_s(self) -> float | None:
        """How long the requests have failed, or None if most succeed."""
        return self.failed_s - self.began_s if 2 * sum(self.recent) >= len(self.recent) else None


def update_failure_streak(
    before: SiteFailureStreak | None, sent_s: float, failure: str | None
) -> SiteFailureStreak | None:
    """Add one request's outcome.  Returns None if the site is well."""
    if before is None:
        return None if failure is None else SiteFailureStreak(sent_s, sent_s, failure, (True,))
    recent = (*before.recent, failure is not None)[-_RECENT:]
    if failure is not None:
        return SiteFailureStreak(before.began_s, sent_s, failure, recent)
    is_over = not any(recent[-_HEALED:])
    return None if is_over else SiteFailureStreak(before.began_s, before.failed_s, before.evidence, recent)
