"""The advice of `preflight` on processes that could read a node's secrets.  Pure."""

from collections.abc import Iterator
from typing import Final

from flightmode.health.preflight import FlightCheck, FlightFacts

_PAGE: Final = "flightmode explain shield-the-secrets"


def advise_on_secret_access(facts: FlightFacts) -> Iterator[FlightCheck]:
    """Yield the lines `users`.  None is a NO-GO, because a failover works all the same."""
    for name in facts.databases:
        if name in facts.readings and facts.readings[name].lacks_landlock:
            text = (
                f"the kernel of {name} has no Landlock, so a restored server or pg_rewind could "
                "read the node's secrets: boot the kernel of Debian or Ubuntu"
            )
            yield FlightCheck("users", True, text, _PAGE, advice=True)
