"""The findings about who can read a node's secrets, or give it orders.  Pure."""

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
