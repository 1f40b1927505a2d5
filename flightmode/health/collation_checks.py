"""Whether indexes find all rows on every database node, after an update of its software."""

from collections.abc import Iterator

from flightmode.health.facts import HealthFacts
from flightmode.health.finding import Finding
from flightmode.health.finding_codes import CaseRulesDiffer, CollationChanged, IndexesOutdated


def check_index_collations(facts: HealthFacts) -> Iterator[Finding]:
    """Check the indexes that depend on a machine's collations, C library or minor release."""
    # All nodes have the same indexes, so this is one finding.
    reported = (each.readiness.outdated_indexes for each in facts.reporting_databases() if each.readiness)
    if names := next(filter(None, reported), ""):
        text = (
            "PostgreSQL has fixed a fault in some kinds of indexes. These may be older than the "
            f"fix, and can then miss rows until you rebuild them: {names}"
        )
        yield IndexesOutdated.build_finding(text)
    for member in facts.reporting_databases():
        if member.readiness is not None and member.readiness.sorted_otherwise:
            text = (
                f"{member.name} has another version of a collation than these indexes were built "
                f"with, so they may miss rows there: {member.readiness.sorted_otherwise}"
            )
            yield CollationChanged.build_finding(text, member.name)
    for primary, standby in facts.primary_standby_pairs():
        ours, theirs = primary.readiness, standby.readiness
        if ours is None or theirs is None or not (ours.libc and theirs.libc and ours.fold_case):
            continue
        if ours.libc != theirs.libc:
            text = (
                f"{primary.name} has {ours.libc} and {standby.name} has {theirs.libc}. After a "
                f"failover, these indexes may miss rows with rare letters: {ours.fold_case}"
            )
            yield CaseRulesDiffer.build_finding(text, standby.name)
