"""Gives a machine's SSH login as it works on this computer."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from flightmode.model.hosts.api_and_ssh_address import ssh_login_arguments
from flightmode.model.hosts.machine_login import LOGINS_FILE, MachineLogin, choose_login


def find_login(machine: Mapping[str, Any], provision: Mapping[str, Any]) -> MachineLogin:
    """Return the login of a machine's table, with its alias only if that leads to its address.

    Another laptop may lack the alias, and people point an alias at a machine's successor.
    """
    login = choose_login(machine, provision)
    if login.alias is None:
        return login
    # Imported here, because `status` starts faster without it.
    from flightmode.remote.ssh_config import is_alias_of

    return login if is_alias_of(login.alias, machine["host"]) else MachineLogin(login.user, login.port, None)


def format_ssh_arguments(
    host: str, machines: Mapping[str, Mapping[str, Any]], provision: Mapping[str, Any], home: Path
) -> str:
    """Return what a person types after `ssh` to reach that address.  `home` holds flightmode.toml."""
    name = next((name for name, each in machines.items() if each.get("host") == host), "")
    login = find_login({**read_installed_logins(home).get(name, {}), **machines.get(name, {})}, provision)
    key = provision.get("ssh_key")
    return ssh_login_arguments(login.alias or host, login.user, login.port, key and home / key)


def read_installed_logins(home: Path) -> dict[str, dict[str, Any]]:
    """Return the logins that `provision` has put on this host, by machine.  Empty if none can be read."""
    try:
        return dict(json.loads((home / LOGINS_FILE).read_bytes()))
    except OSError, ValueError:
        return {}
