"""What the next failover needs of each machine."""

from collections.abc import Iterator
from dataclasses import replace

from flightmode.errors import hint_for_message
from flightmode.errors.base import read_code
from flightmode.errors.node_reports import HeartbeatsMissing, StandbyWasAhead
from flightmode.health import finding_codes as lacks
from flightmode.health.expiry_checks import judge_certificate
from flightmode.health.facts import HealthFacts
from flightmode.health.finding import Finding, Level, confirm, warn
from flightmode.health.secret_checks import is_renewing_secrets
from flightmode.health.silent_machines import advise_on_silent_node
from flightmode.model.cluster.member import NO_FENCE, MemberRecord, NodeKind
from flightmode.model.postgres.old_data import DISK_ALARM_FREE
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.model.text.format_duration import humanize_duration
from flightmode.shell_template import sh

_SCARCE = 0.2
_CLOCK_S = 5.0


def check_agents_report(facts: HealthFacts) -> Iterator[Finding]:
    """Check that every node's agent is publishing, because the agent acts in a failover."""
    votes = facts.recent_etcd_health
    for node in facts.policy.nodes:
        if facts.is_reporting(node.name) or _is_silenced_by_etcd(facts, node.name):
            continue
        silent_s, seen = facts.silent_s(node.name), facts.find_member(node.name)
        since = "" if silent_s is None else f" for {humanize_duration(silent_s)}"
        last = "" if seen is None else f"; it was last seen as {_describe_role(seen.member)}"
        if votes is not None and node.name not in votes.well:
            advice = advise_on_silent_node(facts, node.name)
            text = f"{node.name} is down or cut off: it has not answered{since}{last}. {advice}"
            yield lacks.MachineDown.build_finding(text, node.name)
        else:
            text = f"the agent of {node.name} has been silent{since}{last}"
            yield lacks.NodeSilent.build_finding(text, node.name)


def _is_silenced_by_etcd(facts: HealthFacts, name: str) -> bool:
    """Whether an etcd outage explains the node's silence, because this node's record is as old."""
    if facts.has_never_read_etcd:
        return True
    silent_s, own_s = facts.silent_s(name), facts.silent_s(facts.node)
    if facts.store.reachable or silent_s is None or own_s is None:
        return False
    return silent_s <= own_s + facts.policy.member_fresh_s


def _describe_role(member: MemberRecord) -> str:
    return "witness" if member.kind is NodeKind.WITNESS else str(member.run)


def check_node_warnings(facts: HealthFacts) -> Iterator[Finding]:
    """Report the problems and warnings that the nodes publish,
    with their own codes and remedies."""
    for seen in facts.store.members:
        member, heard = seen.member, facts.is_reporting(seen.member.name)
        if facts.policy.find_node(member.name) is None:
            continue
        if member.problem is not None:
            yield _finding_from_warning(member, Level.ALARM, member.problem, "" if heard else " last reported")
        if member.kept_ahead:
            text = (
                f"it was ahead of the primary: {', '.join(member.kept_ahead)} may have commits that the cluster lacks"
            )
            yield warn(StandbyWasAhead, f"{member.name}: {text}", level=Level.ALARM, node=member.name)
        if member.readiness is not None and (logs := member.readiness.witness_logs_ahead):
            text = f"the witness was ahead: its log {', '.join(map(str, logs))} may have commits that the cluster lacks"
            yield warn(StandbyWasAhead, f"{member.name}: {text}", level=Level.ALARM, node=member.name)
        for warning in member.warnings if heard else ():
            if not (read_code(warning) == HeartbeatsMissing.code and is_renewing_secrets(facts)):
                yield _finding_from_warning(member, Level.WARNING, warning)


def _finding_from_warning(member: MemberRecord, level: Level, text: str, said: str = "") -> Finding:
    code, _, words = text.partition(": ")
    remedy, who = hint_for_message(text), f"{member.name}{said}"
    if remedy is None:
        return lacks.Warned.build_finding(f"{who}: {text}", member.name)
    return Finding(code, level, f"{who}: {words}", remedy, member.name)


def check_fences_answer(facts: HealthFacts) -> Iterator[Finding]:
    """Check that every fence answers.  Without it, a node can't promote."""
    for member in facts.reporting_databases():
        if member.fence_level == NO_FENCE:
            text = (
                f"the fence of {member.name} does not answer: without it, PostgreSQL can't be started or promoted there"
            )
            yield lacks.FenceSilent.build_finding(text, member.name)


def check_disk_space(facts: HealthFacts) -> Iterator[Finding]:
    """Warn long before a disk is full, because then every INSERT fails."""
    for node, member in facts.reporting_nodes():
        own = 1.0 if member.readiness is None else member.readiness.room
        free = own if node.kind is NodeKind.WITNESS else min(own, member.disk_free)
        if not (found := judge_free_space(member.name, free)).is_concern:
            continue
        if names := ", ".join(each for each in member.replaced if each not in member.kept_ahead):
            text = f"old data that a new copy replaced is kept in {names}: remove it if you don't need it"
            found = replace(found, what=f"{found.what}; {text}")
        yield found


def judge_free_space(node: str, free: float) -> Finding:
    text = f"{free:.0%} of the disk of {node} is free"
    kind = lacks.DiskFills if free >= DISK_ALARM_FREE else lacks.DiskNearlyFull
    return confirm(text) if free >= _SCARCE else kind.build_finding(f"only {text}", node)


def check_file_access(facts: HealthFacts) -> Iterator[Finding]:
    """Name the files that would break the next rewind, copy or backup, as one that root has left there does."""
    for member in facts.reporting_databases():
        files = None if member.readiness is None else member.readiness.inaccessible_files
        if files is None:
            continue
        names = ", ".join(files.paths) + (" and more" if files.has_more else "")
        text = (
            f"on {member.name}, the user {files.user} can't read or write {names}: "
            "such a file can make a rewind, a new copy or a backup fail"
        )
        owner = f"{files.user}:"
        remedy = sh(t"chown -R {owner} {files.roots} && chmod -R u+rwX {files.roots}")
        yield lacks.FilesInaccessible.build_finding(text, member.name, remedy)


def check_certificate_expiry(facts: HealthFacts) -> Iterator[Finding]:
    """Warn before the certificates expire.

    They all expire together, and new connections then fail.
    """
    for _, member in facts.reporting_nodes():
        if member.certificate_ends_wall_s is None:
            continue
        if (found := judge_certificate(member.name, member.certificate_ends_wall_s, facts.wall_s)).is_concern:
            yield found


def check_pending_restarts(facts: HealthFacts) -> Iterator[Finding]:
    for member in facts.reporting_databases():
        if member.pending_restart:
            names = ", ".join(member.pending_restart)
            text = f"{member.name}: waiting for a restart: {names}"
            yield lacks.RestartPending.build_finding(text, member.name)


def check_clock_skew(facts: HealthFacts) -> Iterator[Finding]:
    """Check that the nodes' clocks agree,
    as far as records that are up to a second old can show."""
    for _, member in facts.reporting_nodes():
        silent_s = facts.silent_s(member.name)
        if member.wall_s is None or silent_s is None or member.name == facts.node:
            continue
        off_s = member.wall_s - (facts.wall_s - silent_s)
        if abs(off_s) > _CLOCK_S:
            way = "ahead of" if off_s > 0 else "behind"
            text = f"the clock of {member.name} is {humanize_duration(abs(off_s))} {way} that of "
            yield lacks.ClocksDiffer.build_finding(text + facts.node, member.name)


def check_for_unknown_facts(facts: HealthFacts) -> Iterator[Finding]:
    """Report the facts that nobody has checked, which never count as good."""
    if facts.recent_etcd_health is None:
        text = f"{facts.node} has not checked the etcd members recently"
        yield lacks.Unseen.build_finding(text, facts.node)
    for node, member in facts.reporting_nodes():
        # Other findings report a PostgreSQL that is down.
        looks = node.kind is NodeKind.WITNESS or member.run in (PostgresRunState.PRIMARY, PostgresRunState.STANDBY)
        if looks and member.readiness is None:
            yield _no_readiness_finding(facts, member)


def _no_readiness_finding(facts: HealthFacts, member: MemberRecord) -> Finding:
    """Build the finding for missing readiness.

    It suggests an upgrade only if the versions differ.
    """
    text = f"{member.name} has not reported whether it is ready for a failover: it just started, or"
    own = facts.find_member(facts.node)
    if own is None or own.member.version == member.version:
        return lacks.Unseen.build_finding(f"{text} its checks are failing", member.name)
    text += f" runs another version ({member.version}; {facts.node} runs {own.member.version})"
    return lacks.Unseen.build_finding(text, member.name, "flightmode upgrade")
