"""Builds the writer with which a proxy measures a drill."""

import asyncio
import importlib
from collections.abc import Callable

from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import site_of
from flightmode.config.proxy import Proxy
from flightmode.errors import ProxySettingsWrong
from flightmode.model.app.app_role import APP
from flightmode.model.drills.drill_database_name import DATABASE
from flightmode.model.hosts.api_and_ssh_address import LOOPBACK_BY_WILDCARD
from flightmode.parts.drills.proxy.probe_row_writer import DrillWriter
from flightmode.parts.drills.proxy.site_visitor import SiteVisitor
from flightmode.pki import read_secret
from flightmode.proxy.rust_proxy_settings import ProxyPaths


def writer_address(listening: Proxy, config: Config) -> dict[str, object]:
    """Return where the writer connects.  `listening` has the settings of the proxy's start.

    Raises ProxySettingsWrong if the proxy would not admit it.
    """
    served = config.proxy.databases
    if served and not {"*", DATABASE} & set(served):
        text = f"the proxy serves only the listed databases: add [proxy.databases.{DATABASE}]"
        raise ProxySettingsWrong(text)
    if listening.socket_dir is not None:
        return {"host": str(listening.socket_dir), "port": listening.port}
    if listening.proxy_protocol:
        raise ProxySettingsWrong("with `proxy_protocol`, a drill needs `socket_dir` in [proxy]")
    return {"host": LOOPBACK_BY_WILDCARD.get(listening.host, listening.host), "port": listening.port}


async def build_drill_writer(
    listening: Proxy, config: Config, places: ProxyPaths, name: str, now_s: Callable[[], float]
) -> DrillWriter:
    """Build a writer whose rows have this name.  Raises FlightmodeError."""
    password = read_secret(places.secrets_dir, APP)
    login = {**writer_address(listening, config), "user": APP, "password": password}
    # Only a drill needs psycopg here.  A thread loads it, so that the proxy keeps hearing news.
    await asyncio.to_thread(importlib.import_module, "flightmode.parts.drills.postgres.probe_writes_table")
    from flightmode.parts.drills.postgres.probe_writes_table import DrillRows

    site = site_of(config)
    return DrillWriter(DrillRows(login, name), None if site is None else SiteVisitor(site).request_front_page, now_s)
