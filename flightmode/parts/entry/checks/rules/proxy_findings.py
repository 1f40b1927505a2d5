"""Softens the findings about proxies whose applications get no customers' requests.

Without a web entry, a silent proxy means that customers are hurt.  With one, the requests may go
to another machine, or stop at the maintenance page.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from flightmode.health import finding_codes as lacks
from flightmode.health.facts import HealthFacts
from flightmode.health.finding import Finding, Level
from flightmode.parts.entry.state.rules.site_facts import site_facts_of

_OF_CLIENTS: Final = frozenset({lacks.StatementsFail.code, lacks.ClientsTurnedAway.code})
_OF_PROXIES: Final = _OF_CLIENTS | {lacks.ProxySilent.code, lacks.CustomersUnseen.code}


def soften_bypassed_findings(facts: HealthFacts, findings: Iterable[Finding]) -> Iterator[Finding]:
    """Yield the findings, but none that claims harm where no customer gets."""
    entry = site_facts_of(facts.evidence)
    machines = {} if entry is None else {listed.name: listed for listed in entry.machines}
    for finding in findings:
        machine = machines.get(finding.node or "") if finding.code in _OF_PROXIES else None
        if entry is None or machine is None:
            yield finding
        elif entry.in_maintenance:
            continue
        elif entry.is_bypassed(machine):
            # If the whole machine is away, its drain or its dead entry is the finding.
            if machine.report is not None and not machine.is_planned:
                text = f"{finding.what}. No customer's request goes to {machine.name} now"
                yield replace(finding, level=Level.WARNING, what=text, hurts=False, blinds=False)
        elif entry.just_left_maintenance and finding.code in _OF_CLIENTS:
            text = f"{finding.what}. This may be from the maintenance, which has just ended"
            yield replace(finding, level=Level.WARNING, what=text, hurts=False, blinds=True)
        else:
            yield finding
