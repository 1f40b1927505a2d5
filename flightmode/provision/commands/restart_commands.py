"""Shell commands that reload PostgreSQL, or replace the agent or the proxy as they serve.  Pure."""

from flightmode.program_files import render_program
from flightmode.provision.commands.symlink_safe_commands import render_as_user
from flightmode.provision.desired.desired_state import AGENT, PROXY, STAND_IN, DesiredHost
from flightmode.shell_template import sh

TAKEN_OVER_S = 60
"""The time limit of a takeover.  The new proxy first finds the primary, which may take 15 s."""

NOT_YET = 75
"""The status that asks for another try, as EX_TEMPFAIL of sysexits(3) does."""
_ASKS_S = 10
_COMES_WITHIN_S = 120

_FUNCTIONS = f"""
agent={AGENT}
stand_in={STAND_IN}
is() {{ [ "$(systemctl show --property="$1" --value "$stand_in")" = "$2" ]; }}
told() {{
    text=$(systemctl show --property=StatusText --value "$stand_in")
    echo "${{text:-$stand_in is loading}}" >&2
}}
"""


def restart_agent_command() -> str:
    """Return a shell command that restarts the agent,
    with a stand-in meanwhile (daemon/agent_process/agent_lock.py).

    It ends when the new agent has the lock.  The status `NOT_YET` means that the machine is too
    slow right now, and nothing has changed.
    """
    comes = f'until systemctl is-active --quiet {AGENT} && [ "$(systemctl show --property='
    comes += f'ActiveState --value {STAND_IN})" = inactive ]; do sleep 0.1; done'
    late = f"the new agent did not start; the stand-in keeps running: journalctl -u {AGENT}"
    return render_program(
        __file__,
        "restart_agent.sh",
        define_functions=_FUNCTIONS,
        most_tries=_ASKS_S * 5,
        not_yet=NOT_YET,
        comes_within_s=_COMES_WITHIN_S,
        wait_for_agent=comes,
        late_message=late,
    )


def render_postgres_reload(wanted: DesiredHost) -> str:
    """Render a command that signals a running postmaster, with no more than its user's rights."""
    home = wanted.data_dir
    user = wanted.postgres_user
    read = render_as_user(user, sh(t"head -n 1 {home}/postmaster.pid"))
    # The pid file outlives a killed postmaster, and another process may have that pid by now.
    return sh(t"""pid=$( {read:raw} 2>/dev/null) || exit 0
[ "$(readlink "/proc/$pid/cwd")" != "$(realpath {home})" ] ||
    {{ export pid; {render_as_user(user, 'kill -HUP "$pid"'):raw}; }}""")


def proxy_takeover_command() -> str:
    """A shell command that ends when a proxy of the installed release is the service."""
    main = f"$(systemctl show --property=MainPID --value {PROXY})"
    wait = f'until [ "{main}" != "$0" ]; do sleep 0.1; done'
    told = f"no new proxy took over; the old one keeps running: journalctl -u {PROXY}"
    return sh(
        t'old="{main:raw}" && systemctl reload {PROXY} && timeout {TAKEN_OVER_S} sh -c {wait} "$old" || '
        t"{{ echo {told} >&2; false; }}"
    )


def takeover_or_restart_command(directory: str) -> str:
    """Like `proxy_takeover_command`, but restart a proxy whose sandbox closes this directory.

    A successor inherits the sandbox.  Only a restart applies the one of the new unit.
    """
    inside = t'"/proc/$(systemctl show --property=MainPID --value {PROXY})/root"{directory}'
    is_open = sh(t"[ {inside} -ef {directory} ] && [ -w {inside} ]")
    return f"if {is_open}; then {proxy_takeover_command()}; else systemctl restart {PROXY}; fi"
