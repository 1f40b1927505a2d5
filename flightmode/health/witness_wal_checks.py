"""What the findings say about the witness's copy of the WAL."""

from collections.abc import Iterator
from typing import Final

from flightmode.health import finding_codes as lacks
from flightmode.health.facts import HealthFacts
from flightmode.health.finding import Finding
from flightmode.model.backups.witness_wal import WitnessWalProgress
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.postgres.postgres_state import PostgresRunState

GRACE_S: Final = 30.0
"""After a failover or a restart, the sender has connected and caught up by then."""


def find_last_progress(facts: HealthFacts) -> WitnessWalProgress | None:
    """Return what the leader last reported about the witness in this term, however long ago."""
    leader = _find_leader_record(facts)
    return None if leader is None else leader.witness_wal


def find_current_progress(facts: HealthFacts) -> WitnessWalProgress | None:
    """Return the same, but only if the leader reports, and runs its primary."""
    leader = _find_serving_leader(facts)
    return None if leader is None else leader.witness_wal


def _find_leader_record(facts: HealthFacts) -> MemberRecord | None:
    state = facts.state
    record = None if state is None else facts.store.find_member(state.leader)
    return record if state is not None and record is not None and record.term == state.term else None


def _find_serving_leader(facts: HealthFacts) -> MemberRecord | None:
    # When the witness fails in mode solo, etcd fails too, and the record still says that commits wait.
    record = _find_leader_record(facts) if facts.store.reachable else None
    return record if record and record.run is PostgresRunState.PRIMARY and facts.is_reporting(record.name) else None


def check_witness_has_wal(facts: HealthFacts) -> Iterator[Finding]:
    """Check that a running witness keeps up with the primary.  A silent one has its own finding."""
    leader = _find_serving_leader(facts)
    if leader is None or (progress := leader.witness_wal) is None or not facts.is_reporting(progress.witness):
        return
    since_s = leader.witness_lacks_since_wall_s
    if since_s is None or leader.wall_s is None or leader.wall_s - since_s < GRACE_S:
        return
    if progress.lag_bytes is not None:
        cause = f"is {progress.lag_bytes >> 20} MB behind {leader.name}: its disk or its link is too slow"
    elif progress.report is not None and progress.report.problem is not None:
        cause = f"gets no WAL from {leader.name}. The last error was: {progress.report.problem}"
    else:
        cause = f"gets no WAL: the sender on {leader.name} does not run, or hangs"
    yield lacks.WitnessLacksWal.build_finding(f"the witness {progress.witness} {cause}", progress.witness)


def describe_solo_commits(facts: HealthFacts) -> str:
    """Say on how many disks the commits of mode solo are.  Empty if the leader does not tell."""
    leader = _find_serving_leader(facts)
    if leader is None:
        return ""
    if leader.witness_wal is not None and leader.witness_wal.is_awaited:
        return f". Commits wait for the witness {leader.witness_wal.witness}, so they are on two disks"
    why = None if leader.witness_wal is None else leader.witness_wal.why_one_disk
    return ". Commits are acknowledged when they are on one disk" + (f": {why}" if why else "")


def describe_witness_rescue(facts: HealthFacts, lost: str) -> str:
    """Say what a forced failover can get from the witness, and what it can't prove.  Empty without a witness."""
    witness, last = facts.policy.wal_witness, find_last_progress(facts)
    if witness is None:
        return ""
    backups = " and the backups" if facts.policy.backups else ""
    text = f". The command fetches the missing WAL from the witness {witness}{backups}, or says what it can't get. "
    if last is None:
        return f"{text}{lost} has not reported whether commits waited for {witness}, so the newest may be lost"
    if not last.is_awaited:
        return f"{text}Commits did not wait for {witness} when {lost} last reported, so the newest may be lost"
    return (
        f"{text}Commits waited for {witness} when {lost} last reported. "
        f"But {witness} can't prove that {lost} never went on without it"
    )
