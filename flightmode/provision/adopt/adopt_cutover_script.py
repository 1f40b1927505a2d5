"""Takes over from a Debian PostgreSQL, and restarts it unless ours serves.  Pure.

Only one of the two servers may start at any moment.  Neither a lost connection to the host nor a
reboot changes that (`start_guard_step`):

- Ours may start during a trial.  The trial is a systemd unit: however its first part ends, even by
  a kill, its second part runs, and restarts the old server if needed.  A reboot ends the trial.
- Otherwise Debian's may start, unless its `start.conf` says `disabled`.
- There is no way back once a standby may lead, because the old server would write beside the new
  primary.  Our settings show this: PostgreSQL waits for a standby before etcd lets that one lead
  (I5), and a node that has lost the lead follows it.
"""

import os.path
from shlex import join

from flightmode.config import Config, locations_of
from flightmode.model.hosts.durable_shell import render_durable_move, render_durable_write
from flightmode.postgres.settings import CONF, HBA, OPEN, SUPERUSER, member_slot_name
from flightmode.program_files import render_program
from flightmode.provision.commands.symlink_safe_commands import render_as_user
from flightmode.provision.desired.desired_state import AGENT, ETCD, FENCE, STAND_IN, UNITS, DesiredHost
from flightmode.provision.desired.systemd_units import (
    escape_specifiers,
    quote_argument,
    render_node_sandbox,
    render_python_command,
)
from flightmode.provision.facts.host_facts import ADOPTION, DebianCluster
from flightmode.provision.step import ProvisionStep
from flightmode.shell_template import sh

SERVES_WITHIN_S = 60
TRIAL = "/run/flightmode-trial"
_STOPS_WITHIN_S = 30
_WRITES_WITHIN_S = 240
_RETURNS_WITHIN_S = 600
_TRIES = "flightmode-rehearsal.service"
_ASKED = "-XqAt -d template1 -c"
_ROOM = "/run/flightmode-adoption"
"""Emptied by a reboot."""


OF_OLD = f"{UNITS}/postgresql@*.service.d/adoption.conf"
"""A shell pattern for the drop-ins that we add to Debian's units."""


def start_conf_path(old: DebianCluster) -> str:
    """Return the path of the file that tells Debian whether to start the server."""
    return f"/etc/postgresql/{old.major}/{old.name}/start.conf"


def _drop_in_paths(old: DebianCluster) -> list[str]:
    return [f"{UNITS}/{name}.d/adoption.conf" for name in (FENCE, AGENT, old.unit_name)]


def _render_standby_may_lead(wanted: DesiredHost) -> str:
    """A shell command: whether a standby may lead, or does."""
    not_empty = "^(synchronous_standby_names|primary_conninfo) = .{3}"
    return _render_grep_as_postgres(wanted, not_empty, f"{wanted.data_dir}/{CONF}")


def _render_grep_as_postgres(wanted: DesiredHost, pattern: str, path: str) -> str:
    """Render a search as PostgreSQL's user, who can put a link in the file's place."""
    user = wanted.postgres_user
    who = ("setpriv", "--reuid", user, "--regid", user, "--init-groups", "--")
    return join((*who, "grep", "-qsE", pattern, path))


def _render_debian_may_start(wanted: DesiredHost, old: DebianCluster) -> str:
    """A shell command: whether Debian may start it."""
    start = start_conf_path(old)
    there = os.path.join(os.path.dirname(start), "postgresql.conf")
    return sh(t"[ -e {there} ] && ! {_render_grep_as_postgres(wanted, '^[[:space:]]*disabled', start):raw}")


def _render_disable_autostart(old: DebianCluster) -> str:
    """A shell command that disables Debian's start.

    It avoids root, who would follow any link there.
    """
    start = start_conf_path(old)
    write = render_durable_write("echo disabled", '"$0"', '"$0.flightmode"')
    return sh(t'runuser -u "$(stat -c %U "$(dirname {start})")" -- sh -c {write} {start}')


def _render_rollback(wanted: DesiredHost) -> str:
    """A shell command that removes our slots and our include before the old server starts.

    Nobody would fetch the slots' WAL, and a server with `wal_level = minimal` doesn't start with a
    slot.  PostgreSQL deletes slots whose name ends in .tmp (slot.c, StartupReplicationSlots).
    """
    slots = f"pg_replslot/{member_slot_name('')}*"
    edit = render_durable_write(f'cp -p "$conf" "$conf"~ && sed "/^include .{CONF}.$/d" "$conf"', '"$conf"')
    return sh(t"""cd {wanted.data_dir} || exit
for slot in {slots:raw}; do [ ! -e "$slot" ] || {render_durable_move('"$slot"', '"$slot.tmp"'):raw}; done
[ ! -e postgresql.conf ] || {{ conf=$(realpath postgresql.conf) && {edit:raw}; }}""")


def start_guard_step(wanted: DesiredHost, old: DebianCluster) -> ProvisionStep:
    """Build the step that controls which server may start.

    It must run before our units are enabled.
    """
    ours = f"[ -e {TRIAL} ] || {_render_standby_may_lead(wanted)}"
    told = "# Made by `flightmode provision`: the server of before starts until this one has served."
    for_ours = f"""{told}
[Service]
ExecCondition=+/bin/sh -c {quote_argument(f"{ours} || ! {{ {_render_debian_may_start(wanted, old)}; }}")}
ExecStartPre=-+/bin/sh -c {quote_argument(f"[ -e {TRIAL} ] || {_render_disable_autostart(old)}")}
"""
    before = join(["runuser", "-u", wanted.postgres_user, "--", "sh", "-c", _render_rollback(wanted)])
    for_old = f"""{told}
[Service]
ExecCondition=/bin/sh -c {quote_argument(f"! {{ {ours}; }}")}
ExecStartPre=-/bin/sh -c {quote_argument(before)}
"""
    fence, agent, its = _drop_in_paths(old)
    # This file is from an earlier cluster: while the old server runs, nobody follows ours.
    stale = render_as_user(wanted.postgres_user, join(["rm", "-f", f"{wanted.data_dir}/{CONF}"]))
    directories = [os.path.dirname(path) for path in (fence, agent, its)]
    command = sh(t"""set -e
mkdir -p {directories}
[ -e {TRIAL} ] || ! systemctl is-active --quiet {old.unit_name} || {stale:raw}
{render_durable_write("cat", fence):raw}
{render_durable_write(f"cat {fence}", agent):raw}
{render_durable_write(sh(t"printf %s {for_old}"), sh(t"{its}")):raw}
systemctl daemon-reload
""")
    return ProvisionStep(f"start {old.unit_name} at boot until Flightmode serves", command, for_ours.encode())


def trial_start_step(config: Config, wanted: DesiredHost, old: DebianCluster) -> ProvisionStep:
    """Build the step that starts a trial PostgreSQL with the agent's rights,
    while the old one serves."""
    unit = f"""[Unit]
Description=Flightmode tries whether PostgreSQL starts
[Service]
Type=oneshot
User={escape_specifiers(config.postgres.user)}
ExecStart={render_python_command("-m", "flightmode.daemon.trial_start", wanted.name)}
StandardError=truncate:{_ROOM}/tried
TimeoutStartSec=300
{render_node_sandbox(config, wanted.name)}"""
    command = sh(t"""set -e
mkdir -p {_ROOM} /run/systemd/system
printf %s {unit} > /run/systemd/system/{_TRIES}
systemctl daemon-reload
systemctl start {_TRIES} 2>/dev/null || {{ tail -c 1000 {_ROOM}/tried >&2; exit 1; }}
""")
    return ProvisionStep(f"try PostgreSQL with these settings, beside {old.unit_name}", command)


def cutover_steps(config: Config, wanted: DesiredHost, old: DebianCluster) -> list[ProvisionStep]:
    """Build the steps of the cutover, which is short because everything else is ready.

    The host continues by itself if the connection is lost, and ends with one of the two servers.
    """
    forth_s = 2 * _WRITES_WITHIN_S + _STOPS_WITHIN_S + SERVES_WITHIN_S
    unit = f"""[Unit]
Description=Flightmode takes over {old.unit_name}
[Service]
Type=oneshot
ExecStart=/bin/sh {_ROOM}/script forth
ExecStopPost=/bin/sh {_ROOM}/script back
TimeoutStartSec={forth_s + 30}
TimeoutStopSec={_RETURNS_WITHIN_S + 300}
"""
    command = render_program(__file__, "start_cutover.sh", room=_ROOM, unit_text=unit, adoption=ADOPTION)
    return [
        trial_start_step(config, wanted, old),
        # A first primary also waits for the others to say that they have no data.
        ProvisionStep("wait for etcd and the other hosts", f"systemctl start {ETCD}", last=True),
        ProvisionStep(
            f"take over from {old.unit_name}, and restart it if Flightmode does not serve",
            command,
            render_cutover_script(config, wanted, old).encode(),
            meets=True,
        ),
    ]


def render_cutover_script(config: Config, wanted: DesiredHost, old: DebianCluster) -> str:
    """Render the cutover script for root.

    `forth` fails unless ours serves, and `back` always follows.

    Only its last line calls them, so a truncated script does nothing.
    """
    places, settings = locations_of(config, wanted.name), config.postgres
    asks = join(["runuser", "-u", settings.user, "--", "psql"])
    port = str(config.nodes[wanted.name].postgres_port)
    ours = join(["-U", SUPERUSER, "-h", wanted.socket_dir, "-p", port])
    return render_program(
        __file__,
        "cutover.sh",
        old_unit=old.unit_name,
        cluster=f"{old.major}/{old.name}",
        start_conf=start_conf_path(old),
        data_dir=wanted.data_dir,
        log=places.postgres_log,
        psql=asks,
        psql_options=_ASKED,
        our_server=ours,
        user=settings.user,
        debian_may_start=_render_debian_may_start(wanted, old),
        standby_may_lead=_render_standby_may_lead(wanted),
        disable_autostart=_render_disable_autostart(old),
        drop_ins=_drop_in_paths(old),
        room=_ROOM,
        hba=HBA,
        open_line=OPEN,
        writes_within_s=_WRITES_WITHIN_S,
        trial=TRIAL,
        stops_within_s=_STOPS_WITHIN_S,
        serves_within_s=SERVES_WITHIN_S,
        fence=FENCE,
        agent=AGENT,
        stand_in=STAND_IN,
        returns_within_s=_RETURNS_WITHIN_S,
    )
