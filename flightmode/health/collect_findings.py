"""Green means that customers are served, and that the next failover has all that it needs.

Pure.  `facts_of` in `api/state/health_findings.py` makes the `HealthFacts` from what a node sees.
"""

from collections.abc import Callable, Iterator
from typing import Final

from flightmode.health import (
    cluster_checks,
    collation_checks,
    customer_impact,
    latency_checks,
    node_checks,
    replication_origins,
    service_reachability,
    standby_checks,
)
from flightmode.health.customer_impact import judge_customer_impact
from flightmode.health.facts import HealthFacts
from flightmode.health.finding import Finding, Level
from flightmode.health.major_upgrade_status import describe_upgrade_phase, is_planned_wait
from flightmode.model.customer_verdict import CustomerVerdict
from flightmode.parts.app.rules import worker_findings
from flightmode.parts.cache.rules import findings as cache
from flightmode.parts.entry.rules import certificate_findings, dns_findings, floating_findings
from flightmode.parts.entry.rules import findings as entries
from flightmode.parts.entry.rules.bypassed_app_findings import soften_bypassed_findings
from flightmode.parts.entry.rules.finding_kinds import EXPIRIES
from flightmode.parts.history.rules import findings as record

Need = Callable[[HealthFacts], Iterator[Finding]]
"""One check.  It yields a finding for each thing that is missing."""

NEEDS: Final[tuple[Need, ...]] = (
    cluster_checks.check_primary_serves,
    customer_impact.check_write_probe,
    entries.check_drains_and_maintenance,
    certificate_findings.check_site_certificate,
    floating_findings.check_address_serves,
    entries.check_every_entry_serves,
    customer_impact.check_proxies_report,
    customer_impact.check_clients_served,
    entries.check_orders_followed,
    entries.check_error_rate,
    customer_impact.check_websites,
    worker_findings.check_workers,
    cluster_checks.check_etcd_members,
    cluster_checks.check_sync_standby,
    cluster_checks.check_failover_allowed,
    standby_checks.check_standbys_stream,
    standby_checks.check_replay_lag,
    standby_checks.check_extension_libraries,
    collation_checks.check_index_collations,
    standby_checks.check_settings_match,
    standby_checks.check_connection_room,
    standby_checks.check_proxies_reach_standby,
    node_checks.check_agents_report,
    node_checks.check_node_warnings,
    node_checks.check_fences_answer,
    node_checks.check_disk_space,
    node_checks.check_certificate_expiry,
    node_checks.check_clock_skew,
    latency_checks.check_node_latency,
    node_checks.check_pending_restarts,
    replication_origins.check_replication_origins,
    service_reachability.check_services_reachable,
    node_checks.check_for_unknown_facts,
    entries.check_second_entry,
    dns_findings.check_two_nodes_probe,
    dns_findings.check_dns_follows_health,
    floating_findings.check_address_can_move,
    certificate_findings.check_peer_cert_expiry,
    cache.check_cache_failover,
    record.check_every_node_records,
    worker_findings.check_local_files,
)


def collect_findings(facts: HealthFacts) -> tuple[Finding, ...]:
    """Return all findings, first those that hurt customers now, then the other alarms.

    Empty means that customers are served, and that the next single failure costs nothing.
    """
    found = soften_bypassed_findings(facts.evidence.entry, (each for need in NEEDS for each in need(facts)))
    return tuple(sorted(found, key=lambda each: (not each.hurts, each.level is not Level.ALARM)))


def summarize_health(facts: HealthFacts, findings: tuple[Finding, ...]) -> str:
    """Describe in one sentence the effect on customers, now and at the next failure."""
    found = judge_customer_impact(facts, findings)
    upgrade = None if facts.state is None else facts.state.upgrade
    if upgrade is not None and facts.writes is None and is_planned_wait(upgrade, facts.wall_s):
        return describe_upgrade_phase(upgrade)
    if found is CustomerVerdict.STOPPED:
        return "your customers can't save anything"
    if found is CustomerVerdict.HURT:
        return "your customers get errors or have to wait"
    if facts.has_never_read_etcd:
        return f"{facts.node} can't tell whether your customers are served: etcd does not answer"
    if facts.state is None:
        return "there is no database yet"
    if cluster_checks.may_leader_still_serve(facts):
        lost = facts.writes
        return f"{facts.node} can't tell whether your customers are served: {lost} is silent"
    serves = f"{facts.writes} is primary"
    if found is CustomerVerdict.MAINTENANCE:
        return f"{serves}, but maintenance is on: your customers get the maintenance page"
    if found is CustomerVerdict.UNKNOWN:
        return f"{serves}, but it is unknown whether all your customers are served"
    if not findings:
        return f"{serves}, and the next single failure costs nothing"
    alarms = {each.code for each in findings if each.level is Level.ALARM}
    if alarms & worker_findings.WORK_STOPS and alarms <= worker_findings.WORK_STOPS | EXPIRIES:
        return f"{serves} and your customers are served, but a worker does not do its work"
    if alarms and alarms <= EXPIRIES:
        return f"{serves} and your customers are served, but a certificate expires soon"
    if alarms:
        return f"{serves} and your customers are served, but the next failure would stop them"
    return f"{serves} and your customers are served; something needs your attention"
