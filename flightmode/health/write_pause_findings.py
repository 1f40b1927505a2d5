"""The findings that a pause of the writes causes.  Pure."""

from typing import Final

from flightmode.health import entry_finding_codes as entry_lacks
from flightmode.health import finding_codes as lacks

REPORTED_S: Final = 10.0
"""How long the reports of proxies and agents may still show a pause that has ended."""

NO_PRIMARY: Final = frozenset({lacks.NobodyServes.code, lacks.PrimaryLost.code})
PAUSE_HARM: Final = frozenset(
    each.code
    for each in (
        lacks.StatementsFail,
        lacks.ClientsTurnedAway,
        lacks.WritesFail,
        lacks.SiteDown,
        entry_lacks.RequestsFail,
        entry_lacks.AppOverloaded,
    )
)
"""Harm to customers, which is explained only within a limit."""
OF_A_PAUSE: Final = NO_PRIMARY | PAUSE_HARM
"""All that shows while no node accepts writes."""
