"""Renders what a machine needs to run an image.  Pure.

That is the program that enters the image, a drop-in that lets the units create namespaces, and a firewall rule.
A machine has the drop-in and the rule only while it runs an image.
"""

import inspect
from typing import Final

from flightmode.model.app.app_paths import PRODUCTION, AppInstance
from flightmode.model.hosts.durable_shell import render_durable_write, render_flush_directories
from flightmode.parts.app.machines import enter_image
from flightmode.provision.desired.desired_state import UNITS
from flightmode.remote.system_python import SYSTEM_PYTHON

ENTER_PROGRAM: Final = f"#!{SYSTEM_PYTHON} -IS\n{inspect.getsource(enter_image)}"
ALLOW_NAMESPACES: Final = "RestrictNamespaces=user mnt"
"""The only way in which an image's sandbox differs.  `enter_image.py` explains why the image's code can't use it."""
FIREWALL_TABLE: Final = "inet flightmode_app"
FIREWALL_RULES: Final = f"{PRODUCTION.directory}/firewall.nft"
WEB_PORT_FILE: Final = f"{PRODUCTION.directory}/web-port.nft"
"""Defines `$web_port`.  `provision` writes it, because it may change the port between two deploys."""
IMAGE_RULES: Final = f"{PRODUCTION.directory}/image.nft"


def list_drop_ins(at: AppInstance) -> list[str]:
    """Return the files that give `ALLOW_NAMESPACES` to the web server, the workers and the jobs."""
    parts = ("app", "worker-", "job@") if at == PRODUCTION else ("app", "worker-")
    return [f"{UNITS}/{at.unit_name(part)}.d/image.conf" for part in parts]


def prepare_for_image(at: AppInstance) -> str:
    """Return the commands that let the units enter an image, and that close its TCP ports to other machines.

    Most images listen on all addresses, because a container has a network of its own.  The rule drops the SYN-ACK
    with which the application would accept a connection.  It leaves out the web server's port, which the entry's
    firewall protects.  The staging site needs no rule, because its firewall closes the ports of any release.
    """
    lines = []
    for path in list_drop_ins(at):
        content = f"printf '[Service]\\n{ALLOW_NAMESPACES}\\n'"
        lines += [f'mkdir -p "$(dirname {path})"', render_durable_write(content, path)]
    lines += [render_flush_directories(UNITS), "systemctl daemon-reload"]
    if at == PRODUCTION:
        rule = f'insert rule {FIREWALL_TABLE} application oifname != "lo" tcp sport != $web_port'
        rule += " tcp flags & (syn | ack) == syn | ack drop"
        lines += [render_durable_write(f"echo '{rule}'", IMAGE_RULES), f"nft -f {FIREWALL_RULES}"]
    return "\n".join(lines)


def prepare_for_source(at: AppInstance) -> str:
    """Return the commands that undo `prepare_for_image`, if the machine has run an image.

    The first drop-in shows that it has.  It is removed last, so that an interrupted run can be repeated.
    """
    first, *others = list_drop_ins(at)
    open_ports = f"rm -f {IMAGE_RULES}; nft -f {FIREWALL_RULES}; " if at == PRODUCTION else ""
    return f"if [ -e {first} ]; then {open_ports}rm -f {' '.join(others)} {first}; systemctl daemon-reload; fi"


def render_removal(at: AppInstance) -> str:
    """Return the command that removes the drop-ins, when the application or the staging site leaves a machine."""
    return f"rm -f {' '.join(list_drop_ins(at))}\n"
