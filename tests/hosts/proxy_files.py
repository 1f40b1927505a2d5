"""Checks that a node's proxy keeps its own user with a file that only the host has."""

import shlex

from flightmode.config.derived.derived_values import list_database_nodes
from flightmode.model.hosts.host_process_releases import release_python_argv
from flightmode.model.node_users import PROXY_USER
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.provision.desired.desired_state import PROXY
from tests.hosts.machines import Founder
from tests.wait import until_blocking

_USERS = "/etc/pgbouncer/userlist.txt"
_SOCKETS = "/srv/sockets"
_MAIN = f"$(systemctl show --property=MainPID --value {PROXY})"
_LOG_IN = f"""
import psycopg, sys
try:
    psycopg.connect(host={_SOCKETS!r}, port=6432, dbname="flightmode", user="marker", password="m")
    print("in")
except psycopg.Error as wrong:
    print(wrong)
"""


def check_host_files(me: Founder, node: str) -> None:
    """`node` is a database node with a proxy.  The toml has no `users_file` and no `socket_dir`.

    It changes flightmode.toml, so call it at the end of a story.
    """
    line = shlex.quote(f'"app" "{me.password()}"')
    nodes = list_database_nodes(load_cluster_dir(me.toml).config)
    for name in me.hosts.machines:
        owner = "postgres" if name in nodes else "flightmode"
        write = f"umask 077; echo {line} > {_USERS}; chown {owner} {_USERS}"
        me.hosts.ssh(name, f"mkdir -p /etc/pgbouncer; {write}")
    keys = f'users_file = "{_USERS}"\nsocket_dir = "{_SOCKETS}"\nstats_users = ["marker"]\n'
    me.sets("proxy", f"{keys}")
    me.does("provision")
    users = me.hosts.ssh(node, f"stat -c %U /proc/{_MAIN} {_SOCKETS} {_USERS}")
    assert users.split() == [PROXY_USER, PROXY_USER, "postgres"]

    def log_in() -> str:
        return me.hosts.ssh(node, shlex.join(release_python_argv("-c", _LOG_IN))).strip()

    assert "authentication failed" in log_in()
    me.hosts.ssh(node, f"""echo '"marker" "m"' >> {_USERS}; kill -HUP {_MAIN}""")
    until_blocking(lambda: "authentication failed" not in log_in(), "the reload reads the edit")
