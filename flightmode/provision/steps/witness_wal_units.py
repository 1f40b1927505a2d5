"""Runs `flightmode-wal` on the nodes: a sender on each database node, the store on the witness.  Pure.

A cluster works without them.  So whatever keeps one from running is a warning, and stops no command.
"""

from dataclasses import replace
from pathlib import Path
from typing import Final

from flightmode.config import Config, locations_of
from flightmode.config.derived.derived_values import (
    find_wal_witness,
    list_database_nodes,
    login_of,
    postgres_parameters,
)
from flightmode.machine.nat_listen_address import wildcard_address
from flightmode.model.backups.witness_wal import PROGRAM
from flightmode.postgres.settings import minimum_settings
from flightmode.provision.commands.symlink_safe_commands import render_as_user
from flightmode.provision.desired.desired_state import (
    AUTHORITY,
    ETC,
    OWN_USER,
    TOML,
    UNITS,
    WAL_SENDER,
    WAL_STORE,
    WAL_UNITS,
    DesiredFile,
    DesiredHost,
    HostBundle,
    HostRole,
    unit_files,
)
from flightmode.provision.desired.nftables import add_guarded_port, remove_guarded_port
from flightmode.provision.desired.systemd_units import wal_sender_unit, wal_store_unit
from flightmode.provision.facts.host_facts import HostFacts
from flightmode.provision.step import ProvisionStep
from flightmode.shell_template import sh

_RULES: Final = f"{ETC}/firewall.nft"
_SENDER_CONNECTIONS: Final = 2
"""A sender's new connection may come before its last one has ended."""


def add_wal_units(config: Config, host: DesiredHost, _: HostBundle) -> DesiredHost:
    """Add the node's unit, and the store's port.  All parts that have ports must be there already."""
    if find_wal_witness(config) is None or _describe_setting_in_way(config, host):
        return host
    if host.role is HostRole.DATABASE:
        return _add_unit(host, WAL_SENDER, wal_sender_unit(config, host.name))
    if host.role is HostRole.APP:
        return host
    port = config.nodes[host.name].wal_port
    senders = [config.nodes[name].host for name in list_database_nodes(config)]
    host = _change_file(host, _RULES, add_guarded_port(_read_rules(host), port, senders))
    host = replace(host, ports=(*host.ports, port), wal_dir=str(locations_of(config, host.name).witness_wal_dir))
    return _add_unit(host, WAL_STORE, wal_store_unit(config, host.name, OWN_USER, host.host))


def _add_unit(host: DesiredHost, unit: str, text: str) -> DesiredHost:
    """Add a unit that restarts with a new CA.  It rereads its files, but old connections would stay."""

    def add_restart(file: DesiredFile) -> DesiredFile:
        return replace(file, restarts=(*file.restarts, unit)) if file.path == AUTHORITY else file

    files = (*map(add_restart, host.files), *unit_files({unit: text}))
    return replace(host, files=files, units=(*host.units, unit))


def _read_rules(host: DesiredHost) -> str:
    return next(each.content for each in host.files if each.path == _RULES).decode()


def _change_file(host: DesiredHost, path: str, text: str) -> DesiredHost:
    files = (replace(each, content=text.encode()) if each.path == path else each for each in host.files)
    return replace(host, files=tuple(files))


def adapt_wal_units(config: Config, wanted: DesiredHost, facts: HostFacts) -> DesiredHost:
    """Leave out a unit that the host can't run, and let a store behind NAT listen on all addresses.

    Another program on the store's port also keeps its clients: no rule of ours closes that port.
    """
    if _find_port_holder(config, wanted, facts):
        port = config.nodes[wanted.name].wal_port
        wanted = _change_file(wanted, _RULES, remove_guarded_port(_read_rules(wanted), port))
        wanted = replace(wanted, ports=tuple(other for other in wanted.ports if other != port))
        files = tuple(each for each in wanted.files if Path(each.path).name not in WAL_UNITS)
        return replace(wanted, files=files, units=tuple(each for each in wanted.units if each not in WAL_UNITS))
    if WAL_STORE in wanted.units and facts.behind_nat:
        text = wal_store_unit(config, wanted.name, OWN_USER, wildcard_address(wanted.host))
        return _change_file(wanted, f"{UNITS}/{WAL_STORE}", text)
    return wanted


def _find_port_holder(config: Config, wanted: DesiredHost, facts: HostFacts) -> str:
    """Return the other program that listens on the store's port, or nothing."""
    if WAL_STORE not in wanted.units or facts.is_unit_active(WAL_STORE):
        return ""
    holder = facts.listeners.get(config.nodes[wanted.name].wal_port, "")
    return "" if holder == PROGRAM else holder


def list_wal_cautions(config: Config, wanted: DesiredHost, facts: HostFacts) -> tuple[str, ...]:
    """Say why the host takes no part in the copy of the WAL.  Each sentence continues after its name."""
    if holder := _find_port_holder(config, wanted, facts):
        return (_describe_taken_port(config, wanted.name, f"another program, {holder},"),)
    why = _describe_setting_in_way(config, wanted)
    return (why,) if why else ()


def _describe_setting_in_way(config: Config, host: DesiredHost) -> str:
    """Name a setting that has worked so far, and that the unit would break."""
    if find_wal_witness(config) is None or host.role is HostRole.APP or WAL_STORE in host.units:
        return ""
    if host.role is HostRole.DATABASE:
        needed = minimum_settings(len(list_database_nodes(config)) - 1)["max_wal_senders"] + _SENDER_CONNECTIONS
        given = {name.lower(): value for name, value in postgres_parameters(config)}
        allowed = given.get("max_wal_senders", "")
        if not allowed.isdecimal() or int(allowed) >= needed:
            return ""
        return (
            f"sends no WAL to the witness, because the standby needs all of max_wal_senders = {allowed}: "
            f"raise that to {needed} in [postgres.parameters], and run `flightmode config apply`"
        )
    taken = {*host.ports, *host.entry_ports, *host.cache_ports, login_of(config, host.name).port}
    taken |= {config.proxy.port, config.proxy.metrics_port or 0} if host.has_proxy else set()
    taken |= {config.entry.port} if host.app_files or host.has_entry else set()
    taken |= {config.app.staging.port} if host.has_staging_site else set()
    is_taken = config.nodes[host.name].wal_port in taken
    return _describe_taken_port(config, host.name, "another setting of flightmode.toml") if is_taken else ""


def _describe_taken_port(config: Config, witness: str, holder: str) -> str:
    return (
        f"gets no copy of the WAL, because {holder} uses port {config.nodes[witness].wal_port}: set wal_port in "
        f"[nodes.{witness}] to a free port, open it for the database nodes, and run `flightmode provision`"
    )


def plan_wal_cleanup(wanted: DesiredHost, facts: HostFacts, *, is_new_cluster: bool) -> list[ProvisionStep]:
    """Remove a unit that is no longer wanted, and move the store of an earlier cluster aside.

    That store may hold the only copy of the last commits.  And it would refuse a restored cluster,
    whose terms begin again.  It is also an earlier cluster's if Flightmode was removed since.
    """
    steps = [
        ProvisionStep(
            f"remove {unit}", f"systemctl disable --quiet --now {unit} && rm {UNITS}/{unit} && systemctl daemon-reload"
        )
        for unit in WAL_UNITS
        if f"{UNITS}/{unit}" in facts.held and unit not in wanted.units
    ]
    if facts.has_stored_wal and (is_new_cluster or TOML not in facts.held):
        store = wanted.wal_dir
        move = sh(t'[ ! -e {store} ] || mv -vT {store} {store}.of-"$(date +%Y%m%dT%H%M%S)"')
        restart = f"! systemctl is-active --quiet {WAL_STORE} || systemctl restart {WAL_STORE}"
        command = f"{render_as_user(OWN_USER, move)} && {{ {restart}; }}"
        steps.append(ProvisionStep("move an earlier cluster's WAL aside", command, tells=True))
    return steps
