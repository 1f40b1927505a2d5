"""The checks of the web entry."""

from flightmode.health.facts import CheckStage, HealthHooks
from flightmode.parts.entry.certificates.rules import findings as certificate_findings
from flightmode.parts.entry.checks.rules import findings
from flightmode.parts.entry.checks.rules.proxy_findings import soften_bypassed_findings
from flightmode.parts.entry.dns.rules import findings as dns_findings
from flightmode.parts.entry.floating.rules import findings as floating_findings
from flightmode.parts.entry.haproxy.rules.overload_findings import (
    add_heavy_traffic,
    check_overload,
    list_overload_notices,
)

HOOKS = HealthHooks(
    checks={
        CheckStage.SERVICE: (
            findings.check_drains_and_maintenance,
            certificate_findings.check_site_certificate,
            floating_findings.check_address_serves,
            findings.check_every_entry_serves,
        ),
        CheckStage.REQUESTS: (findings.check_orders_followed, findings.check_error_rate, check_overload),
        CheckStage.RESERVES: (
            findings.check_second_entry,
            dns_findings.check_two_nodes_probe,
            dns_findings.check_dns_follows_health,
            floating_findings.check_address_can_move,
            certificate_findings.check_peer_cert_expiry,
        ),
    },
    revise_findings=lambda facts, unrevised: add_heavy_traffic(facts, soften_bypassed_findings(facts, unrevised)),
    recorded_notices=(list_overload_notices,),
)
