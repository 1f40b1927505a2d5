"""Checks that a host's services work, by asking systemd and the proxy there.  Pure.

systemd only knows that etcd runs, so its members are asked directly, elsewhere.
"""

import inspect
import json
from dataclasses import replace

from flightmode.config import Config
from flightmode.model.hosts.host_process_releases import RELEASE_PYTHON
from flightmode.model.web.entry_controller_settings import HAPROXY
from flightmode.provision.credentials.app_login_passwords import proxy_host
from flightmode.provision.desired.desired_state import ETC, OPTIONAL_UNITS, DesiredHost
from flightmode.provision.hooks import load_host_hooks
from flightmode.provision.service_probes import try_proxy_login
from flightmode.shell_template import sh

_QUERY = """
import psycopg
with open({secret!r}) as file:
    password = file.read().strip()
where = dict(host={host!r}, port={port}, dbname={dbname!r}, user="app", connect_timeout=5)
with psycopg.connect(password=password, **where) as there:
    there.execute("SELECT 1")
"""
KNOCK = """
import socket
with socket.create_connection(({host!r}, {port}), 5) as there:
    there.sendall({hello!r})
    there.recv(1) or exit("it closes whoever comes")
"""
_TLS = b"\0\0\0\x08\x04\xd2\x16\x2f"
"""An SSLRequest.  Any answer shows that the proxy is there, since systemd alone accepts the
connection and stays silent.  Source: PostgreSQL's manual, 55.7 Message Formats."""
_FROM_HERE = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0"
"""The header that a load balancer sends on its own connections.  Source: HAProxy, "The PROXY
protocol", version 2, LOCAL."""


def render_service_check(config: Config, wanted: DesiredHost) -> str:
    """A shell command that prints a line for each thing that does not serve, and then `end`."""
    # Skip socket units: one may wait for the previous proxy to exit.  The proxy is probed directly.
    units = [name for name in wanted.units if not name.endswith(".socket") and name not in OPTIONAL_UNITS]
    lines = [
        sh(t"systemctl is-active {units} | for unit in {units}; do"),
        "    read -r state",
        '    [ "$state" = active ] || echo "$unit is ${state:-unknown}"',
        "done",
    ]
    if wanted.has_proxy:
        lines.append(
            sh(
                t"said=$(timeout 10 {RELEASE_PYTHON:raw} -c {render_proxy_probe(config)} 2>&1) || "
                t'echo "its proxy does not serve: $(echo "$said" | tail -n 1)"'
            )
        )
    return "\n".join((*lines, _render_part_checks(config, wanted)))


def render_entry_check(config: Config, wanted: DesiredHost) -> str:
    """Like `render_service_check`, for the web entry alone."""
    return _render_part_checks(config, replace(wanted, units=(HAPROXY,)))


def _render_part_checks(config: Config, wanted: DesiredHost) -> str:
    lines = (line for part in reversed(load_host_hooks()) for line in part.check_services(config, wanted))
    return "\n".join((*lines, "echo end\n"))


def render_proxy_probe(config: Config) -> str:
    """Return a Python program that queries a server through the proxy on its own machine.

    With custom users or rules we have no login, and behind a load balancer no driver can connect
    directly.  Then it only checks that the proxy answers.
    """
    proxy = config.proxy
    host = proxy_host(config)
    if proxy.users_file is not None or proxy.hba or proxy.proxy_protocol:
        hello = _FROM_HERE + _TLS if proxy.proxy_protocol else _TLS
        return KNOCK.format(host=host, port=proxy.port, hello=hello)
    dbname = next(iter(proxy.databases), "postgres")
    return _QUERY.format(secret=f"{ETC}/secrets/app", host=host, port=proxy.port, dbname=dbname)


def login_test_command(config: Config, role: str) -> str:
    """Return a command that logs in to its machine's proxy with the password on its input.

    It prints `ACCEPTED` or `REFUSED`, and fails if it can't tell.
    """
    owned = [name for name, each in config.databases.items() if each.owner == role]
    served = [*config.proxy.databases]
    # A declared database may not exist yet, but `proxy.hba` may admit the role to no other.
    names = [name for name in owned if name in served or (config.proxy.hba and not served)]
    dbname = [*names, *served, "postgres"][0]
    where = {"host": proxy_host(config), "port": config.proxy.port, "dbname": dbname, "user": role}
    return sh(t"{RELEASE_PYTHON:raw} -c {[inspect.getsource(try_proxy_login), json.dumps(where)]}")


def parse_service_problems(answer: str) -> tuple[str, ...]:
    """Parse the script's output into a list of problems."""
    *lines, last = answer.splitlines() or [""]
    return tuple(lines) if last == "end" else (*lines, "the check of its services did not finish")
