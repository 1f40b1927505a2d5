"""Names the hosts' own firewalls when a cluster does not become healthy."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from flightmode.errors import RequestUnfinished
from flightmode.provision.step import HostPlan


@contextmanager
def add_firewall_hints(plans: Sequence[HostPlan]) -> Iterator[None]:
    """Add a line for each host with ufw or firewalld to a RequestUnfinished from the block."""
    try:
        yield
    except RequestUnfinished as late:
        lines = [f"{each.name} {each.firewall}" for each in plans if each.firewall]
        if not lines:
            raise
        text = "\n  ".join((f"{late.message}. A firewall may be the cause:", *lines))
        raise RequestUnfinished(text, hint=late.hint_text) from None
