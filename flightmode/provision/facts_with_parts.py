"""A host's facts with those of the optional parts.  Pure."""

from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.facts.host_facts import HostFacts, parse_core_facts, render_core_script
from flightmode.provision.hooks import load_host_hooks


def render_facts_script(wanted: DesiredHost) -> str:
    """Return the script that prints all facts."""
    of_parts = "\n".join(part.render_facts(wanted) for part in load_host_hooks() if part.render_facts)
    return render_core_script(wanted, of_parts)


def parse_facts(answer: str) -> HostFacts | None:
    """Parse the script's output.  Returns None if it was truncated."""
    facts = parse_core_facts(answer)
    if facts is not None:
        for part in load_host_hooks():
            facts = part.parse_facts(facts, answer)
    return facts
