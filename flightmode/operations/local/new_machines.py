"""Turns a machine as the user names it into the keys of its table, with the help of ~/.ssh/config."""

import tomllib
from collections.abc import Mapping
from shutil import which
from typing import Any

from flightmode.config import Config
from flightmode.config.rules.validation_rules import is_ip_address
from flightmode.config.text.machine_logins import update_machines
from flightmode.errors import RequestWrong
from flightmode.model.hosts.api_and_ssh_address import SSH_PORT
from flightmode.model.hosts.machine_login import (
    LOGIN_KEYS,
    choose_login,
    list_machine_tables,
    parse_destination,
    split_logins_from_hosts,
)
from flightmode.model.text.pasted_values import clean_address, clean_settings
from flightmode.remote.ssh_config import find_configured_user, list_addresses, resolve_destination
from flightmode.shell_template import sh

_FORMS = "HOST is like 203.0.113.5, ubuntu@203.0.113.5:2222, ubuntu@[2001:db8::5]:2222, or an alias of ~/.ssh/config"
_NO_MACHINE = "0.0.0.0"
"""What ~/.ssh/config says about this address, it says about all."""


def resolve_named_machine(
    text: str, hint: str, provision: Mapping[str, Any], options: Mapping[str, Any] | None = None
) -> tuple[str, dict[str, Any]]:
    """Return the name and the keys of NAME=HOST, like `resolve_machine`."""
    name, _, host = map(str.strip, text.partition("="))
    if not (name and host):
        raise RequestWrong(f"{text!r} is not NAME=HOST", hint=hint)
    return name, resolve_machine(host, hint, provision, options)


def resolve_machine(
    text: str, hint: str, provision: Mapping[str, Any], options: Mapping[str, Any] | None = None
) -> dict[str, Any]:
    """Return the keys of [USER@]HOST[:PORT].  Raises RequestWrong, KeyUnusable.

    The text counts first, then the command's `options`, then ~/.ssh/config.  `provision` has the keys
    that [provision] sets, and the options go there too.  A host name that is no alias stays as it is.
    """
    typed = parse_destination(clean_address(text))
    if typed is None:
        raise RequestWrong(f"{text!r} is not an IP address or a login: {_FORMS}", hint=hint)
    given = {key: value for key, value in (options or {}).items() if value is not None}
    found = _ask_ssh_config(typed.pop("host"), provision)
    return {key: value for key, value in found.items() if key not in given} | typed


def resolve_move_target(text: str, now: Config) -> str:
    """Return the target file of a move with the addresses and logins of its aliases.  Raises like `resolve_machine`."""
    try:
        data = tomllib.loads(text)
    except ValueError, RecursionError:
        return text  # `parse_config` explains it.
    clean_settings(data)
    typed = {name: parse_destination(str(table.get("host"))) or {} for name, table in list_machine_tables(data)}
    split_logins_from_hosts(data)
    changes, provision = {}, data.get("provision", {})
    for name, table in list_machine_tables(data):
        host = table.get("host")
        if isinstance(host, str) and isinstance(provision, dict) and parse_destination(host) == {"host": host}:
            known = now.nodes.get(name) or now.provision.apps.get(name)
            if known is None or known.host != host:
                found = _ask_ssh_config(host, provision)
            else:
                # An interrupted run has added it, or it stays.  Silence takes no login away.
                found = known.model_dump(include={"host", *LOGIN_KEYS}, exclude_none=True)
            # The target is often a copy, so an alias counts before the keys of the earlier machine.
            own = {key: table[key] for key in LOGIN_KEYS if key in table}
            changes[name] = found | own if found["host"] == host else found | typed[name] | {"host": found["host"]}
    return update_machines(text, changes)


def _ask_ssh_config(host: str, provision: Mapping[str, Any]) -> dict[str, Any]:
    """The user and the port are written down, so that a computer without that file gets in too."""
    if which("ssh") is None:
        return {"host": host}
    found = resolve_destination(host)
    if not is_ip_address(host) and found.hostname.lower() != host.lower():
        address = _choose_address(host, found.hostname)
        return {"host": address, "ssh_user": found.user, "ssh_port": found.port, "ssh_alias": host}
    user, usual = find_configured_user(host), choose_login({}, provision)
    keys: dict[str, Any] = {"host": host}
    # A block for this machine counts before [provision], and `Host *` after it.
    if user not in (None, usual.user) and not ("ssh_user" in provision and user == find_configured_user(_NO_MACHINE)):
        keys["ssh_user"] = user
    general_port = resolve_destination(_NO_MACHINE).port if "ssh_port" in provision else SSH_PORT
    if found.port not in (general_port, usual.port):
        keys["ssh_port"] = found.port
    return keys


def _choose_address(alias: str, hostname: str) -> str:
    """Prefer IPv4, which every provider routes.  Raises RequestWrong unless one address is left."""
    found = list_addresses(hostname)
    best = [each for each in found if ":" not in each] or found
    if len(best) != 1:
        has = f"the addresses {', '.join(best)}" if best else "no address on this computer"
        text = f"{alias} leads to {hostname}, which has {has}: put one IP address into its HostName in ~/.ssh/config"
        raise RequestWrong(text, hint=sh(t"ssh -G {alias}"))
    return best[0]
