"""Shell commands that change or remove the application's units and environment.  Pure.

A change is BEGIN, an upload to `NEXT`, `install_files_command`, RESTART and END.  The previous files stay in `BEFORE`
until END, so they can always be restored.
"""

from typing import Final

from flightmode.model.app import app_paths
from flightmode.model.app.app_report import FINISHING
from flightmode.model.hosts.durable_shell import render_durable_move
from flightmode.parts.app.deploy.steps import list_units_command, restart_units_command
from flightmode.parts.app.workers.steps import retire_worker
from flightmode.program_files import render_program
from flightmode.provision.desired.desired_state import UNITS

NEXT: Final = f"{app_paths.DIRECTORY}/next"
BEFORE: Final = f"{app_paths.DIRECTORY}/before"

INSTALLED: Final = list_units_command(app_paths.PRODUCTION)
"""Prints the names of the installed units."""

BEGIN: Final = f"""set -e
rm -rf {NEXT} {BEFORE}.draft
mkdir -m 700 {NEXT}
[ ! -d {BEFORE} ] || exit 0
mkdir -m 700 {BEFORE}.draft
[ ! -e {app_paths.ENVIRONMENT} ] || cp -p {app_paths.ENVIRONMENT} {BEFORE}.draft
for unit in $({INSTALLED}); do cp -p "{UNITS}/$unit" {BEFORE}.draft; done
{render_durable_move(f"{BEFORE}.draft", BEFORE, is_tree=True)}
"""
"""Empties `NEXT`, and saves the installed files in `BEFORE` unless an interrupted change has done so."""

RESTART: Final = f"set -e\n{restart_units_command(app_paths.PRODUCTION)}"

END: Final = f"{render_durable_move(BEFORE, f'{BEFORE}.draft', is_tree=True)} && rm -rf {BEFORE}.draft {NEXT}"
"""Deletes the saved files.  It renames `BEFORE` first, so that a partly deleted one is never restored."""


def install_files_command(directory: str) -> str:
    """Return a command that makes the files in `NEXT` or `BEFORE` the installed ones.

    It removes the workers that are not among them, but lets their tasks finish.  It restarts nothing.
    """
    return render_program(
        __file__,
        "install_files.sh",
        directory=directory,
        list_installed=INSTALLED,
        remove_unit=retire_worker('"$unit"', _remove_units_command('"$unit"')),
        units_dir=UNITS,
        environment=app_paths.ENVIRONMENT,
        move_draft_into_place=render_durable_move('"$to.flightmode-draft"', '"$to"'),
    )


def _remove_units_command(units: str) -> str:
    """Without `reset-failed`, a unit that had to be killed would stay in systemd's list of failures."""
    reset_failed = f"systemctl reset-failed {units} 2>/dev/null || true"
    return f"systemctl disable --quiet --now {units}; {reset_failed}; (cd {UNITS}; rm -f {units})"


def remove_workers(units: list[str]) -> str:
    """Return a command that stops and removes these units."""
    return f"set -e; {_remove_units_command(' '.join(units))}; systemctl daemon-reload"


STOP_ALL: Final = f"""set -e
systemctl stop '{FINISHING}*.scope'
units=$({INSTALLED})
[ -z "$units" ] || {{ {_remove_units_command("$units")}; }}
"""
