"""Keeps a database node's secrets from PostgreSQL and from its proxy.  Pure.

docs/reference/security.md describes the result.  A proxy changes its user when `proxy.socket_dir`
moves into or out of a directory of PostgreSQL (FM637).
"""

import inspect
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from shlex import join
from typing import Final

from flightmode.config import Config, locations_of
from flightmode.config.rules.database_owner_rules import app_login_roles, password_file_name
from flightmode.model.app import app_report
from flightmode.model.node_users import CLOSED, NODE_GROUP, POSTGRES_TLS, PROXY_USER, SHIELD
from flightmode.pki.passwords import BOTH
from flightmode.pki.private_files import APPS, CLIENTS
from flightmode.provision.commands.restart_commands import proxy_takeover_command
from flightmode.provision.commands.symlink_safe_commands import render_as_user
from flightmode.provision.desired.desired_state import (
    AGENT,
    ETC,
    PROXY,
    STEWARD,
    DesiredFile,
    DesiredHost,
    HostBundle,
    HostRole,
    Ownership,
)
from flightmode.provision.desired.systemd_units import PROXY_HOME, PROXY_RUN_DIR
from flightmode.provision.facts.host_facts import HostFacts
from flightmode.provision.steps import proxy_socket_dir, proxy_takeover_relay
from flightmode.proxy.process_takeover_protocol import takeover_socket_path
from flightmode.shell_template import sh

OF_POSTGRES: Final = f"{ETC}/{POSTGRES_TLS}"
_RELAY_UNIT: Final = "flightmode-relay"
_PUBLIC_TLS: Final = ("ca.crt", CLIENTS)


def separate_users(config: Config, host: DesiredHost, bundle: HostBundle) -> DesiredHost:
    """Close the secrets, and give PostgreSQL and the proxy files of their own."""
    if host.role is not HostRole.DATABASE:
        return host
    user = host.postgres_user
    own, tls = Ownership(0o600, f"{user}:{user}"), _list_server_files(bundle)
    # It comes first, so that it is there when the agent names it at PostgreSQL's next reload.
    files = (
        DesiredFile(f"{OF_POSTGRES}/{name}", text, own, (AGENT, STEWARD), together=POSTGRES_TLS)
        for name, text in tls.items()
    )
    directories = {
        **host.directories,
        **dict.fromkeys(CLOSED, Ownership(0o750, f"root:{NODE_GROUP}")),
        OF_POSTGRES: Ownership(0o750, f"root:{user}"),
    }
    host = replace(host, files=(*files, *host.files), directories=directories)
    if host.proxy_user == PROXY_USER:
        return _separate_proxy(config, host, bundle)
    return replace(host, unwanted=(*host.unwanted, *_list_proxy_secrets(config)))


def _list_server_files(bundle: HostBundle) -> dict[str, bytes]:
    """The names are those of the node's own files, which flightmode.toml may give the proxy."""
    public = {e: bundle.files[f"tls/{e}"] for e in _PUBLIC_TLS if f"tls/{e}" in bundle.files}
    pair = {f"node.{end}": bundle.parts.get(f"server.{end}") for end in ("crt", "key")}
    return public | {name: text for name, text in pair.items() if text is not None}


def _list_proxy_secrets(config: Config) -> list[str]:
    names = (f"{password_file_name(role)}{end}" for role in app_login_roles(config) for end in ("", BOTH))
    return [f"{PROXY_HOME}/secrets/{name}" for name in names]


def _separate_proxy(config: Config, host: DesiredHost, bundle: HostBundle) -> DesiredHost:
    """The proxy's unit shows it these directories in the place of the node's."""
    own = Ownership(0o600, f"{PROXY_USER}:{PROXY_USER}")
    tls = _list_server_files(bundle)
    tls |= {name: text for name, text in bundle.parts.items() if name.startswith("client.")}
    tls |= {APPS: text} if (text := bundle.files.get(f"tls/{APPS}")) else {}
    secrets = {path: bundle.files.get(path.removeprefix(f"{PROXY_HOME}/")) for path in _list_proxy_secrets(config)}
    files = (
        *(DesiredFile(f"{PROXY_HOME}/tls/{n}", t, own, (PROXY,), together="proxy") for n, t in tls.items()),
        *(DesiredFile(path, text, own, (PROXY,)) for path, text in secrets.items() if text is not None),
        *host.files,
    )
    rooms = (PROXY_HOME, f"{PROXY_HOME}/tls", f"{PROXY_HOME}/secrets")
    return replace(
        host,
        files=files,
        directories={**host.directories, **dict.fromkeys(rooms, Ownership(0o750, f"root:{PROXY_USER}"))},
        unwanted=(*host.unwanted, *(path for path, text in secrets.items() if text is None)),
    )


def list_deferred_directories(wanted: DesiredHost, facts: HostFacts) -> list[str]:
    """List the directories whose new owner would lock a running process out."""
    paths = [app_report.LEASES] if needs_proxy_user_change(wanted, facts) else []
    held = {path: facts.held[path].owner for path in paths if path in facts.held}
    owners = {path: each.owner for path, each in wanted.directories.items()}
    return [path for path, owner in held.items() if owners.get(path, owner) != owner]


def needs_proxy_user_change(wanted: DesiredHost, facts: HostFacts) -> bool:
    """Whether the running proxy has another user than it should."""
    return wanted.has_proxy and facts.proxy_user not in ("", wanted.proxy_user)


def render_proxy_user_change(config: Config, wanted: DesiredHost) -> str:
    """Render the commands that give the clients and the workers' leases to the proxy's new user.

    Both proxies renew leases meanwhile, so PostgreSQL's group, which the new one has, gets them
    first.  The commands delete the old list of passwords, which PostgreSQL's user can read.
    The way back to PostgreSQL's user follows only an edit of flightmode.toml, and is a restart.
    """
    user = wanted.proxy_user
    give = sh(t"chown -hR {user}:{user} {app_report.LEASES} && chmod 0755 {app_report.LEASES}")
    leases = f"[ ! -d {app_report.LEASES} ] || {{ {give}; }}"
    if wanted.proxy_user != PROXY_USER:
        return f"{leases}; systemctl restart {PROXY}"
    run_dir = locations_of(config, wanted.name).run_dir
    old, new = takeover_socket_path(run_dir), str(takeover_socket_path(Path(PROXY_RUN_DIR)))
    relay = ["systemd-run", "--quiet", "--collect", f"--unit={_RELAY_UNIT}", "/usr/bin/python3"]
    relay += ["-I", "-c", inspect.getsource(proxy_takeover_relay), str(old), new]
    return sh(t"""systemctl stop {_RELAY_UNIT} 2>/dev/null
[ ! -e {proxy_socket_dir.SCRIPT} ] || sh {proxy_socket_dir.SCRIPT} || exit 1
{render_lease_sharing(wanted.postgres_user):raw} || exit 1
install -d -m 0711 -o {user} -g {user} {PROXY_RUN_DIR} && rm -f {new} && {relay} &&
    timeout 30 sh -c {sh(t"until [ -S {new} ]; do sleep 0.1; done")} || exit 1
{{ {proxy_takeover_command():raw}; }} || exit 1
rm -f {run_dir / "proxy-users"} || exit 1
{leases:raw}""")


def render_lease_sharing(user: str, leases: str = app_report.LEASES) -> str:
    """Render a command that lets the user's group renew the leases too."""
    which = ("-maxdepth", "1", "-user", user, "(", "-type", "d", "-o", "-name", "*.lock", ")")
    share = join(("find", leases, *which, "-exec", "chmod", "g+rw", "{}", "+"))
    return f"[ ! -d {leases} ] || {render_as_user(user, share)}"


def render_as_agent(config: Config, argv: Sequence[str]) -> str:
    """Render the command with which root runs a program with the agent's rights."""
    user, shield = config.postgres.user, f"+{SHIELD.removeprefix('CAP_').lower()}"
    who = t"setpriv --reuid={user} --regid={user} --reset-env"
    rights = t"--groups={NODE_GROUP} --inh-caps={shield} --ambient-caps={shield}"
    return sh(t"cd / && {who} {rights} -- {list(argv)}")


def list_users_to_add(wanted: DesiredHost) -> tuple[str, ...]:
    """List the users to add.  Each comes with a group of its name."""
    if wanted.role is not HostRole.DATABASE:
        return ()
    return (NODE_GROUP, PROXY_USER) if wanted.proxy_user == PROXY_USER else (NODE_GROUP,)
