"""Keeps [entry] right when a command adds or removes machines in flightmode.toml."""

from collections.abc import Mapping
from typing import cast

import tomlkit
from tomlkit.items import Table

from flightmode.config.derived.app_machine_selection import app_machines
from flightmode.config.derived.derive_entry_site import entry_machines
from flightmode.config.schema import Config
from flightmode.errors import RequestWrong

Addresses = tuple[str, ...]
"""A machine's public addresses.  Empty: its `host`."""


def _listed_machines(config: Config) -> tuple[str, ...]:
    """`entry.machines` also says where an application without a web entry runs."""
    return entry_machines(config) or app_machines(config)


def entry_for_new_node(before: Config, out: str, name: str, target: Config | None) -> dict[str, Addresses]:
    """Return the new database node `name` with its addresses, if it gets an entry.

    A move's `target` says so.  Otherwise it takes the place of `out`, or joins the default of all
    database nodes.  It doesn't if its public address is unknown: DNS would get a private one.
    """
    if target is not None:
        return entry_addresses_in(target, name)
    machines, entry = _listed_machines(before), before.entry
    if out in machines:
        return {} if out in entry.addresses else {name: ()}
    is_default = bool(machines) and not (entry.machines or before.provision.apps)
    return {name: ()} if is_default and not entry.addresses else {}


def entry_addresses_in(target: Config, *names: str) -> dict[str, Addresses]:
    """Return those of these machines that have an entry in `target`, with their addresses."""
    theirs = _listed_machines(target)
    return {name: target.entry.addresses.get(name, ()) for name in names if name in theirs}


def update_entry_machines(text: str, before: Config, out: str, joining: Mapping[str, Addresses]) -> str:
    """Return the edited `text`, with the entries of `before`, without `out`, and with `joining`.

    `entry.machines` is written only if its default would be wrong.  Raises RequestWrong.
    """
    if not _listed_machines(before):
        return text
    machines = [*(each for each in _listed_machines(before) if each != out), *joining]
    if not machines:
        what = "web entry" if before.entry.domains else "application"
        raise RequestWrong(
            f"{out} has the only {what}, and the new machine can't take its place. "
            "First add another machine to entry.machines",
            hint="flightmode provision",
            changed_nothing=True,
        )
    document = tomlkit.parse(text)
    entry, data = cast(Table, document.get("entry", tomlkit.table())), document.unwrap()
    databases = [name for name, node in data["nodes"].items() if node.get("kind") != "witness"]
    default = data.get("provision", {}).get("apps") or databases
    if {*(before.entry.machines or default)} != {*machines}:
        entry["machines"] = machines
        document.setdefault("entry", entry)
    if out == before.app.staging.machine:
        del cast(Table, cast(Table, document["app"])["staging"])["machine"]
    if out in before.entry.addresses:
        del cast(Table, entry["addresses"])[out]
    for name, addresses in joining.items():
        if addresses:
            entry.setdefault("addresses", tomlkit.inline_table())
            cast(Table, entry["addresses"])[name] = list(addresses)
    return tomlkit.dumps(document)
