"""What the next failover needs of each machine."""

from collections.abc import Iterator

from flightmode.errors import hint_for
from flightmode.model.duration import duration
from flightmode.model.member import NO_FENCE, Member, NodeKind
from flightmode.model.plural import counted
from flightmode.model.server import Run
from flightmode.preflight import shortfalls as lacks
from flightmode.preflight.facts import Facts
from flightmode.preflight.finding import Finding, Level

_SCARCE = 0.2
_NEARLY_FULL = 0.1
_CERTIFICATE_DAYS = 30
_CLOCK_S = 5.0
_DAY_S = 86400.0


def every_node_speaks(facts: Facts) -> Iterator[Finding]:
    """Check that every node's agent is publishing, because the agent acts in a failover."""
    votes = facts.votes_seen
    for node in facts.policy.nodes:
        if facts.heard(node.name) or _speaks_into_an_outage(facts, node.name):
            continue
        silent_s, seen = facts.silent_s(node.name), facts.seen(node.name)
        since = "" if silent_s is None else f" for {duration(silent_s)}"
        last = "" if seen is None else f"; it was last seen as {_part(seen.member)}"
        if votes is not None and node.name not in votes.well:
            text = (
                f"{node.name} is down or cut off: it has not answered{since}{last}. Use the "
                "command only if the machine is gone for good"
            )
            yield lacks.MachineDown.found(text, node.name)
        else:
            text = f"the agent of {node.name} has been silent{since}{last}"
            yield lacks.NodeSilent.found(text, node.name)


def _speaks_into_an_outage(facts: Facts, name: str) -> bool:
    """Whether an etcd outage explains the node's silence, because this node's record is as old."""
    if facts.knows_nothing:
        return True
    silent_s, own_s = facts.silent_s(name), facts.silent_s(facts.node)
    if facts.store.reachable or silent_s is None or own_s is None:
        return False
    return silent_s <= own_s + facts.policy.member_fresh_s


def _part(member: Member) -> str:
    return "witness" if member.kind is NodeKind.WITNESS else str(member.run)


def nobody_complains(facts: Facts) -> Iterator[Finding]:
    """Report the problems and warnings that the nodes publish,
    with their own codes and remedies."""
    for seen in facts.store.members:
        member, heard = seen.member, facts.heard(seen.member.name)
        if facts.policy.node(member.name) is None:
            continue
        if member.problem is not None:
            yield _told(member, Level.ALARM, member.problem, "" if heard else " last reported")
        for warning in member.warnings if heard else ():
            yield _told(member, Level.WARNING, warning)


def _told(member: Member, level: Level, text: str, said: str = "") -> Finding:
    code, _, words = text.partition(": ")
    remedy, who = hint_for(text), f"{member.name}{said}"
    if remedy is None:
        return lacks.Warned.found(f"{who}: {text}", member.name)
    return Finding(level, code, f"{who}: {words}", remedy, member.name)


def every_fence_answers(facts: Facts) -> Iterator[Finding]:
    """Check that every fence answers.  Without it, a node can't promote."""
    for member in facts.databases():
        if member.fence_level == NO_FENCE:
            text = (
                f"the fence of {member.name} does not answer: without it, PostgreSQL can't be "
                "started or promoted there"
            )
            yield lacks.FenceSilent.found(text, member.name)


def every_disk_has_room(facts: Facts) -> Iterator[Finding]:
    """Warn long before a disk is full, because then every INSERT fails."""
    for node, member in facts.speaking():
        own = 1.0 if member.readiness is None else member.readiness.room
        free = own if node.kind is NodeKind.WITNESS else min(own, member.disk_free)
        if free >= _SCARCE:
            continue
        kind = lacks.DiskFills if free >= _NEARLY_FULL else lacks.DiskNearlyFull
        text = f"only {free:.0%} of the disk of {member.name} is free"
        if member.replaced:
            names = ", ".join(member.replaced)
            text += f"; old data that a new copy replaced is kept in {names}: remove it if you"
            text += " don't need it"
        yield kind.found(text, member.name)


def certificates_last(facts: Facts) -> Iterator[Finding]:
    """Warn before the certificates expire.

    They all expire together, and new connections then fail.
    """
    for _, member in facts.speaking():
        if member.certificate_ends_wall_s is None:
            continue
        days = (member.certificate_ends_wall_s - facts.wall_s) / _DAY_S
        if days <= _CERTIFICATE_DAYS:
            text = f"the certificates of {member.name} expire in {counted(max(days, 0), 'day')}"
            yield lacks.CertificateEnds.found(text, member.name)


def nothing_waits_for_a_restart(facts: Facts) -> Iterator[Finding]:
    for member in facts.databases():
        if member.pending_restart:
            names = ", ".join(member.pending_restart)
            text = f"{member.name}: waiting for a restart: {names}"
            yield lacks.RestartPending.found(text, member.name)


def clocks_agree(facts: Facts) -> Iterator[Finding]:
    """Check that the nodes' clocks agree,
    as far as records that are up to a second old can show."""
    for _, member in facts.speaking():
        silent_s = facts.silent_s(member.name)
        if member.wall_s is None or silent_s is None or member.name == facts.node:
            continue
        off_s = member.wall_s - (facts.wall_s - silent_s)
        if abs(off_s) > _CLOCK_S:
            way = "ahead of" if off_s > 0 else "behind"
            text = f"the clock of {member.name} is {duration(abs(off_s))} {way} that of "
            yield lacks.ClocksDiffer.found(text + facts.node, member.name)


def everything_was_seen(facts: Facts) -> Iterator[Finding]:
    """Report the facts that nobody has checked, which never count as good."""
    if facts.votes_seen is None:
        text = f"{facts.node} has not checked the etcd members recently"
        yield lacks.Unseen.found(text, facts.node)
    for node, member in facts.speaking():
        # Other findings report a PostgreSQL that is down.
        looks = node.kind is NodeKind.WITNESS or member.run in (Run.PRIMARY, Run.STANDBY)
        if looks and member.readiness is None:
            yield _unseen(facts, member)


def _unseen(facts: Facts, member: Member) -> Finding:
    """Build the finding for missing readiness.

    It suggests an upgrade only if the versions differ.
    """
    text = f"{member.name} has not reported whether it is ready for a failover: it just started, or"
    own = facts.seen(facts.node)
    if own is None or own.member.version == member.version:
        return lacks.Unseen.found(f"{text} its checks are failing", member.name)
    text += f" runs another version ({member.version}; {facts.node} runs {own.member.version})"
    return lacks.Unseen.found(text, member.name, "flightmode upgrade")
