"""Builds the steward's duty for [status_page]."""

import asyncio
from typing import TYPE_CHECKING

from flightmode.agent.clock import SystemClock
from flightmode.config import locations_of
from flightmode.config.derive import api_url
from flightmode.model.proofs import Doubt
from flightmode.parts.history.steward.status_page import PushPage
from flightmode.pki.passwords import read_secret
from flightmode.pki.tls_contexts import hasty_context
from flightmode.repository.status_bucket import StatusBucket
from flightmode.steward.alerts.status_client import ApiStatusClient
from flightmode.steward.duty import Duty
from flightmode.steward.loop import Clocks

if TYPE_CHECKING:
    from flightmode.config import Config


def status_page_duty(config: "Config", node: str) -> Duty:
    """Build the duty.  Every node has it, because any may be the last one."""
    places, section, clock = locations_of(config, node), config.status_page, SystemClock()
    urls = {name: api_url(config, name) for name in config.nodes}
    tls = hasty_context(places.tls_dir)
    return PushPage(
        node,
        section.title,
        section.every_s,
        StatusBucket(section, places.secrets_dir, read_secret),
        ApiStatusClient(node, urls, tls),
        {name: ApiStatusClient(node, {name: url}, tls) for name, url in urls.items()},
        Clocks(clock.now_s, clock.wall_s),
    ).duty()


async def prove_bucket(config: "Config", node: str) -> Doubt | None:
    """Try whether this node may write the page.  Raises FlightmodeError."""
    secrets_dir = locations_of(config, node).secrets_dir
    return await asyncio.to_thread(StatusBucket(config.status_page, secrets_dir, read_secret).probe)
