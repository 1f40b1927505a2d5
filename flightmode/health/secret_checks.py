"""The findings about who can read a node's secrets.  Pure."""

from collections.abc import Iterator

from flightmode.health import finding_codes as lacks
from flightmode.health.facts import HealthFacts
from flightmode.health.finding import Finding


def check_proxy_user(facts: HealthFacts) -> Iterator[Finding]:
    """Report proxies that keep the agent's rights.  `upgrade` can't move a socket that clients use."""
    if shared := facts.evidence.expected.shared_proxy:
        yield lacks.ProxySharesUser.build_finding(
            f"{shared}, give your clients that path, and run `flightmode provision`"
        )


def is_renewing_secrets(facts: HealthFacts) -> bool:
    """Whether a renewal is open.  Processes then differ in their heartbeat keys, and miss heartbeats."""
    return any(each.secrets and each.secrets.is_renewing for each in facts.reporting_databases())


def check_renewal_finished(facts: HealthFacts) -> Iterator[Finding]:
    """Report an open renewal.  This finding replaces those about missed heartbeats."""
    if is_renewing_secrets(facts):
        yield lacks.RenewalUnfinished.build_finding(
            "a renewal of the secrets is not finished, so a failover may take longer, and an outage of etcd may "
            "stop writes. If it has stopped, run it again"
        )
