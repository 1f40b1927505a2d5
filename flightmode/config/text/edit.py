"""Edits flightmode.toml, and keeps its comments and its order."""

from collections.abc import Mapping
from typing import cast

import tomlkit
from tomlkit.items import Table

from flightmode.config.people import Person
from flightmode.config.provision import App
from flightmode.config.schema import NodeSettings


def replace_node(text: str, out: str, name: str, settings: NodeSettings) -> str:
    """Return the text with the existing node `out` replaced by the node `name`."""
    document = tomlkit.parse(text)
    nodes = cast(Table, document["nodes"])
    rows = list(nodes.items())
    for key, table in rows:
        del nodes[key]
        if key == out:
            # The table itself stays: the comments in it belong to the file, not to a node.
            _fill_node_table(table, settings)
        nodes[name if key == out else key] = table
    cluster = cast(Table, document["cluster"])
    if cluster.get("bootstrap") == out:
        # The database already exists.
        # Without `bootstrap`, the first node would create any new one.
        del cluster["bootstrap"]
    return tomlkit.dumps(document)


def set_postgres_major(text: str, major: int) -> str:
    """Return the text with this `cluster.postgres_major`."""
    document = tomlkit.parse(text)
    cast(Table, document["cluster"])["postgres_major"] = major
    return tomlkit.dumps(document)


def add_app_machines(text: str, apps: Mapping[str, App]) -> str:
    """Return the text with these application machines added."""
    document = tomlkit.parse(text)
    if "provision" not in document:
        document["provision"] = tomlkit.table()
    provision = cast(Table, document["provision"])
    if "apps" not in provision:
        provision["apps"] = tomlkit.table(is_super_table=True)
    for name, app in apps.items():
        table = tomlkit.table()
        table.update(app.model_dump(exclude_none=True))
        cast(Table, provision["apps"])[name] = table
    return tomlkit.dumps(document)


def set_person_table(text: str, key: str, person: Person) -> str:
    """Return the text with that person updated in place, or added after the other people."""
    document = tomlkit.parse(text)
    if "people" not in document:
        document["people"] = tomlkit.table(is_super_table=True)
    people = cast(Table, document["people"])
    table = people[key] if key in people else tomlkit.table()
    cast(Table, table).update(person.model_dump(mode="json", exclude_defaults=True))
    people[key] = table
    return tomlkit.dumps(document)


def set_alert_time_zone(text: str, zone: str) -> str:
    """Return the text with this `alerts.time_zone`."""
    document = tomlkit.parse(text)
    if "alerts" not in document:
        document["alerts"] = tomlkit.table()
    cast(Table, document["alerts"])["time_zone"] = zone
    return tomlkit.dumps(document)


def remove_person_table(text: str, key: str) -> str:
    """Return the text with that person removed."""
    document = tomlkit.parse(text)
    del cast(Table, document["people"])[key]
    return tomlkit.dumps(document)


def _fill_node_table(table: Table, settings: NodeSettings) -> None:
    """Make the table hold only the node's kind and the settings that differ from the defaults."""
    said = {"kind": settings.kind.value, **settings.model_dump(mode="json", exclude_defaults=True)}
    for key in list(table):
        if key not in said:
            del table[key]
    table.update(said)
