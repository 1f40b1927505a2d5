"""S13: commits wait for the witness only in mode solo, and are then on its disk."""

from collections.abc import Iterator

from flightmode.model.cluster.policy import Policy
from simulator.checkers.checker import Violation
from simulator.history import Acknowledged, Committed, History, StandbyWalChanged, TwoDisksPromised, WitnessTrimmed


def sync_mode_ignores_witness(history: History, policy: Policy) -> Iterator[Violation]:
    """S2: while a standby is promotable, the witness neither delays a commit nor releases one."""
    for commit in history.of(Committed):
        if commit.is_sync and commit.witness_counts:
            yield Violation(commit.at_s, "S2", f"{commit.node} counts the witness in mode sync (row {commit.row})")
            return


def awaited_witness_has_commits(history: History, policy: Policy) -> Iterator[Violation]:
    """S13: only a standby that counted a moment ago may have confirmed a commit in its place.

    A slow session may acknowledge a row that is older than the witness's log.  The log must reach
    back to it only for a standby's slot.
    """
    for commit in history.of(Committed):
        if commit.witness_named and not (commit.on_witness or commit.on_standby or commit.is_unneeded):
            yield Violation(commit.at_s, "S13", f"the witness is waited for, and lacks row {commit.row}")
            return


def witness_keeps_unstored_commits(history: History, policy: Policy) -> Iterator[Violation]:
    """S13: in a cluster with backups, the witness deletes only commits that they restore."""
    for trim in history.of(WitnessTrimmed):
        if lost := trim.rows & {each.row for each in history.of(Acknowledged)}:
            yield Violation(trim.at_s, "S13", f"the witness deletes {len(lost)} rows that no backup restores")
            return


def two_disks_hold_commits(history: History, policy: Policy) -> Iterator[Violation]:
    """S13: beside a sound witness, a standby has each commit or can be completed with it."""
    for promise in history.of(TwoDisksPromised):
        commits = (each for each in history.of(Committed) if promise.at_s <= each.at_s <= promise.until_s)
        alone = next((each for each in commits if not _is_on_two_disks(each)), None)
        if alone is not None:
            yield Violation(alone.at_s, "S13", f"row {alone.row} could be lost with the disk of {alone.node}")


def _is_on_two_disks(commit: Committed) -> bool:
    """A commit that waited for nobody is there only by luck."""
    return commit.has_waited and (commit.on_standby or commit.completes_standby)


def completion_loses_nothing(history: History, policy: Policy) -> Iterator[Violation]:
    """S14: a forced standby keeps all of its own WAL."""
    for fact in history.facts:
        if isinstance(fact, StandbyWalChanged) and fact.lost:
            yield Violation(fact.at_s, "S14", f"fetched WAL has replaced {fact.lost} records on {fact.node}")
