"""Green means that customers are served, and that the next failover has all that it needs.

Pure.  `collect_health_facts` in `api/state/health_findings.py` makes the `HealthFacts` from what a node sees.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from flightmode.errors.node_reports import StandbyWasAhead
from flightmode.health import (
    cluster_checks,
    collation_checks,
    customer_impact,
    external_service_checks,
    latency_checks,
    node_checks,
    secret_checks,
    server_library_checks,
    slow_disk_check,
    standby_checks,
    witness_wal_checks,
)
from flightmode.health.customer_impact import judge_customer_impact
from flightmode.health.entry_finding_codes import EXPIRIES, SiteNotUp
from flightmode.health.facts import CheckStage, HealthCheck, HealthFacts, HealthHooks
from flightmode.health.finding import Finding, Level
from flightmode.health.major_upgrade_status import describe_upgrade_phase, is_planned_wait
from flightmode.health.silent_machines import mark_silent_machines
from flightmode.health.worker_finding_codes import WORK_STOPS
from flightmode.model.traffic.customer_verdict import CustomerVerdict

_CHECKS: Final[tuple[HealthCheck | CheckStage, ...]] = (
    cluster_checks.check_primary_serves,
    customer_impact.check_write_probe,
    CheckStage.SERVICE,
    customer_impact.check_proxies_report,
    customer_impact.check_clients_served,
    CheckStage.REQUESTS,
    customer_impact.check_websites,
    CheckStage.BACKGROUND,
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
    witness_wal_checks.check_witness_has_wal,
    node_checks.check_agents_report,
    node_checks.check_node_warnings,
    node_checks.check_fences_answer,
    node_checks.check_disk_space,
    node_checks.check_file_access,
    slow_disk_check.check_disk_speed,
    node_checks.check_certificate_expiry,
    node_checks.check_clock_skew,
    latency_checks.check_node_latency,
    node_checks.check_pending_restarts,
    server_library_checks.check_server_library,
    external_service_checks.check_services_reachable,
    secret_checks.check_proxy_user,
    secret_checks.check_renewal_finished,
    node_checks.check_for_unknown_facts,
    CheckStage.RESERVES,
    CheckStage.ADVICE,
)


def collect_findings(facts: HealthFacts) -> tuple[Finding, ...]:
    """Return all findings, first those that hurt customers now, then the other alarms.

    Empty means that customers are served, and that the cluster can survive any single failure.
    """
    hooks = facts.evidence.expected.hooks
    found: Iterable[Finding] = (each for check in _list_checks(hooks) for each in check(facts))
    for part in hooks:
        found = part.revise_findings(facts, found)
    found = mark_silent_machines(facts, tuple(found))
    return tuple(sorted(found, key=lambda each: (not each.hurts, each.level != Level.ALARM)))


def _list_checks(hooks: tuple[HealthHooks, ...]) -> Iterator[HealthCheck]:
    for each in _CHECKS:
        if isinstance(each, CheckStage):
            yield from (check for part in hooks for check in part.checks.get(each, ()))
        else:
            yield each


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
        is_new = {each.code for each in findings if each.blinds} == {SiteNotUp.code}
        doubt = "your site is not up yet" if is_new else "it is unknown whether all your customers are served"
        return f"{serves}, but {doubt}"
    if not findings:
        return f"{serves}, and the cluster can survive any single failure"
    alarms = {each.code for each in findings if each.level == Level.ALARM}
    if StandbyWasAhead.code in alarms:
        return f"{serves}, but it may lack commits that your customers have made"
    if alarms & WORK_STOPS and alarms <= WORK_STOPS | EXPIRIES:
        return f"{serves} and your customers are served, but a worker is not processing tasks"
    if alarms and alarms <= EXPIRIES:
        return f"{serves} and your customers are served, but a certificate expires soon"
    if alarms:
        return f"{serves} and your customers are served, but the next failure would stop them"
    return f"{serves} and your customers are served; something needs your attention"
