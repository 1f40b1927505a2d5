"""Renders what a machine needs to run an image.  Pure.

That is the program that runs podman, the unit that prepares its mounts, a drop-in that lets the application's units
use them, and a firewall rule.  A machine has the drop-in and the rule only while it runs an image.
"""

import inspect
import posixpath
from typing import Final

from flightmode.model.app.app_paths import PRODUCTION, AppInstance
from flightmode.model.app.app_report import LAYERS_TIMER, STALL_UNIT
from flightmode.model.hosts.durable_shell import render_durable_write, render_flush_directories
from flightmode.parts.app.machines import make_user_namespace, run_image, run_in_network
from flightmode.program_files import render_program
from flightmode.provision.desired.desired_state import UNITS
from flightmode.provision.desired.systemd_units import quote_argument
from flightmode.remote.system_python import SYSTEM_PYTHON, module_source_argv
from flightmode.shell_template import sh

FIREWALL_TABLE: Final = "inet flightmode_app"
FIREWALL_RULES: Final = f"{PRODUCTION.directory}/firewall.nft"
WEB_PORT_FILE: Final = f"{PRODUCTION.directory}/web-port.nft"
"""Defines `$web_port`.  `provision` writes it, because it may change the port between two deploys."""
IMAGE_RULES: Final = f"{PRODUCTION.directory}/image.nft"
BIND_DROP_IN: Final = f"{UNITS}/{PRODUCTION.slice}.d/image.conf"


def render_image_programs(at: AppInstance) -> dict[str, str]:
    """Render the programs by their paths.  The shebang of `run-image` enters its user and mount namespaces."""
    enter = f"/usr/bin/nsenter --preserve-credentials --user={at.containers_dir}/userns /usr/bin/unshare --mount"
    return {
        at.run_image_program: f"#!/usr/bin/env -S {enter} {SYSTEM_PYTHON} -IS\n{inspect.getsource(run_image)}",
        at.run_in_network_program: f"#!{SYSTEM_PYTHON} -IS\n{inspect.getsource(run_in_network)}",
    }


def list_container_properties(at: AppInstance) -> list[str]:
    """Return the [Service] lines that relax the sandbox for podman.  The container does not get these rights."""
    paths = " ".join(f"-{at.containers_dir}/{name}" for name in ("layers", "layers-spare", "hidden/proc"))
    return ["RestrictNamespaces=user mnt pid ipc", f"ReadWritePaths={paths}"]


def list_network_properties(at: AppInstance) -> list[str]:
    """Return the web server's extra [Service] lines.  They are for `run_in_network.py`, not for the container."""
    return [
        f"Environment={run_image.NETWORK_VARIABLE}={at.run_in_network_program}",
        "RestrictNamespaces=net",
        "BindPaths=-/dev/net/tun",
        "DeviceAllow=/dev/net/tun rw",
    ]


def render_prepare_script(at: AppInstance) -> str:
    """Render `prepare_containers.sh`."""
    return render_program(
        __file__,
        "prepare_containers.sh",
        at=at,
        first_id=at.container_id_base + 1,
        make_user_namespace=module_source_argv(make_user_namespace),
    )


def start_containers_unit(at: AppInstance) -> str:
    """Return the commands that install and run `prepare_containers.sh`.  They fail unless the firewall has its UIDs."""
    too_old = "the firewall of this machine does not cover containers: run `flightmode upgrade`"
    script_file = f"{at.directory}/prepare-containers"
    script = render_prepare_script(at)
    unit = f"""[Unit]
Description=Flightmode: prepares the containers of {at.user}

[Service]
Type=oneshot
RemainAfterExit=yes
NoNewPrivileges=yes
ExecStart=/bin/sh {script_file}"""
    return sh(t"""nft list ruleset | grep -qF {at.container_ids} || {{ echo {too_old}; exit 1; }}
{render_durable_write(sh(t"printf '%s\\n' {script}"), script_file):raw}
{render_durable_write(sh(t"printf '%s\\n' {unit}"), f"{UNITS}/{at.containers_unit}"):raw}
if ! systemctl is-active --quiet {at.containers_unit}; then
systemctl daemon-reload
systemctl start {at.containers_unit} || {{ journalctl -q -o cat -n 10 -u {at.containers_unit}; exit 1; }}
fi
install -d -m 700 -o {at.user} -g {at.user} {at.image_store_dir}""")


def list_drop_ins(at: AppInstance) -> list[str]:
    """Return the files that give `list_container_properties` to the units that run an image or look into it."""
    units = [at.unit_name("app"), at.unit_name("worker-")]
    if at == PRODUCTION:
        units += [at.unit_name("job@"), STALL_UNIT]
    return [f"{UNITS}/{unit}.d/image.conf" for unit in units]


def _allow_ports_in_own_network(release: str) -> str:
    """Return the command that lifts the slice's `SocketBindDeny=`, if the release has `app.image.port`.

    That setting ignores network namespaces, so it would refuse port 80 and the relay's 6432 in the web server's own
    network.  It is lifted for workers and jobs too.  The firewall and the guard still protect the machine's ports.
    """
    allow = render_durable_write("printf '[Slice]\\nSocketBindAllow=any\\n'", BIND_DROP_IN)
    return sh(t"""if grep -qE '"port": ?[0-9]' {PRODUCTION.images_dir}/{release}; then
mkdir -p {posixpath.dirname(BIND_DROP_IN)}
{allow:raw}
else rm -f {BIND_DROP_IN}; fi""")


def prepare_for_image(at: AppInstance, release: str) -> str:
    """Return the commands that let the units enter an image, and that close its TCP ports to other machines.

    Most images listen on all addresses, because Docker gives them a private network.  The rule drops the SYN-ACK
    with which the application would accept a connection.  It exempts the web server's port, which the entry's
    firewall protects.  The staging site needs no rule, because its firewall closes the ports of any release.
    """
    needs = [f"{relation}={at.containers_unit} {_name_repair_unit(at)}" for relation in ("Wants", "After")]
    if at == PRODUCTION:
        needs.append(f"Wants={LAYERS_TIMER}")
    drop_in = ["[Unit]", *needs, "[Service]", *list_container_properties(at)]
    lines = [render_durable_write(sh(t"printf '%s\\n' {_render_repair_unit(at)}"), f"{UNITS}/{_name_repair_unit(at)}")]
    for path in list_drop_ins(at):
        network = list_network_properties(at) if path.startswith(f"{UNITS}/{at.web_unit}.d/") else []
        content = sh(t"printf '%s\\n' {[*drop_in, *network]}")
        lines += [f'mkdir -p "$(dirname {path})"', render_durable_write(content, path)]
    if at == PRODUCTION:
        lines.append(_allow_ports_in_own_network(release))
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
    open_ports = f"rm -f {IMAGE_RULES} {BIND_DROP_IN}; nft -f {FIREWALL_RULES}; " if at == PRODUCTION else ""
    remove_drop_ins = f"rm -f {' '.join(others)} {first}; systemctl daemon-reload"
    stop_scans = f"systemctl stop --no-block {LAYERS_TIMER} 2>/dev/null || :; " if at == PRODUCTION else ""
    return f"if [ -e {first} ]; then {open_ports}{stop_scans}{remove_drop_ins}; fi"


def render_repair_command(at: AppInstance) -> str:
    """Return the commands that run `prepare_for_source` if a switch was interrupted, and the release is not an image.

    The link and the drop-ins can't change atomically, and a source release refuses to start in an image's sandbox.
    The commands do nothing while a switch holds the lock.
    """
    return f"""set -e
mkdir -p {at.deploy_dir}
exec 9>{at.deploy_dir}/step
flock -n 9 || exit 0
release=$(readlink {at.current_link}) || exit 0
[ -f "{at.images_dir}/${{release##*/}}" ] || {prepare_for_source(at)}"""


def _name_repair_unit(at: AppInstance) -> str:
    return f"sandbox-{at.user}.service"


def _render_repair_unit(at: AppInstance) -> str:
    """Render the unit that root runs before each unit with the drop-in, without the application's variables."""
    return f"""[Unit]
Description=Flightmode: keeps an image's sandbox from a source release of {at.user}
StartLimitIntervalSec=0

[Service]
Type=oneshot
LogLevelMax=notice
SyslogLevel=warning
ExecStart=/bin/sh -c {quote_argument(render_repair_command(at))}"""


def render_removal(at: AppInstance) -> str:
    """Return the commands that remove the drop-ins, units, mounts and images.  The instance must have stopped."""
    drop_ins = [*list_drop_ins(at), *([BIND_DROP_IN] if at == PRODUCTION else [])]
    return f"""rm -f {" ".join(drop_ins)} {UNITS}/{_name_repair_unit(at)}
[ ! -e {UNITS}/{at.containers_unit} ] || systemctl stop {at.containers_unit}
for mount in userns layers layers-spare hidden/proc; do
    ! mountpoint -q {at.containers_dir}/$mount || umount --lazy {at.containers_dir}/$mount
done
for image in {at.images_dir}/*; do rm -f "{at.built_markers_dir}/${{image##*/}}"; done
rm -rf --one-file-system {UNITS}/{at.containers_unit} {at.containers_dir} {at.image_store_dir}
rm -f {at.prune_images_script}
"""
