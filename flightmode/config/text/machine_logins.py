"""Carries the machines' own SSH logins from one flightmode.toml to another."""

import json
import tomllib
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

import tomlkit

from flightmode.config.schema import Config
from flightmode.config.section import Section
from flightmode.model.hosts.machine_login import LOGIN_KEYS, LOGINS_FILE, list_machine_tables, split_logins_from_hosts
from flightmode.model.text.pasted_values import clean_settings


@lru_cache(maxsize=2)
def render_config_files(text: str) -> Mapping[str, bytes]:
    """Return a host's flightmode.toml, and the file of logins if a machine has its own.

    No service reads that file.  So a new login restarts nothing, and an older release meets no key that it refuses.
    """
    text = clean_toml(text)
    data = tomllib.loads(text)
    split_logins_from_hosts(data)
    machines = dict(list_machine_tables(data))
    logins = {name: {key: each[key] for key in LOGIN_KEYS if key in each} for name, each in machines.items()}
    if not any(logins.values()):
        return {"flightmode.toml": text.encode()}
    plain = {name: {"host": each["host"], **dict.fromkeys(LOGIN_KEYS)} for name, each in machines.items()}
    return {"flightmode.toml": update_machines(text, plain).encode(), LOGINS_FILE: json.dumps(logins).encode()}


def keep_default_logins(target: Config, now: Config) -> Config:
    """Return the target of a move with machines that keep their logins under today's [provision]."""
    theirs, ours = dict(target.provision), dict(now.provision)
    differing = [key for key in ("ssh_user", "ssh_port") if theirs[key] != ours[key]]

    def spell_out(machines: Mapping[str, Section]) -> dict[str, Section]:
        return {
            name: each.model_copy(update={key: getattr(each, key) or theirs[key] for key in differing})
            for name, each in machines.items()
        }

    provision = target.provision.model_copy(update={"apps": spell_out(target.provision.apps)})
    return target.model_copy(update={"nodes": spell_out(target.nodes), "provision": provision})


def update_machines(text: str, changes: Mapping[str, Mapping[str, Any]]) -> str:
    """Return the text with these keys of these machines.  None removes a key."""
    document = tomlkit.parse(text)
    for name, keys in changes.items():
        for key, value in keys.items():
            # tomlkit's view of a table with dotted keys is stale after an edit.
            table = dict(list_machine_tables(document)).get(name, {})
            if value is None:
                table.pop(key, None)
            elif table.get(key) != value:
                table[key] = value
    return tomlkit.dumps(document)


def clean_toml(text: str) -> str:
    """Return a valid flightmode.toml as hosts get it.  An older release there would refuse pasted values."""
    if not clean_settings(tomllib.loads(text)):
        return text
    document = tomlkit.parse(text)
    clean_settings(document)
    return tomlkit.dumps(document)
