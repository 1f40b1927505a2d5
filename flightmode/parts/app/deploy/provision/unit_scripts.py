"""Shell commands that change or remove the application's units and environment.  Pure.

A change keeps the previous files in `BEFORE` until it has ended, so it can always be taken back.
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

BEGIN: Final = f"""set -e
rm -rf {NEXT} {BEFORE}.draft
mkdir -m 700 {NEXT}
[ ! -d {BEFORE} ] || exit 0
mkdir -m 700 {BEFORE}.draft
[ ! -e {app_paths.ENVIRONMENT} ] || cp -p {app_paths.ENVIRONMENT} {BEFORE}.draft
for unit in $({INSTALLED}); do cp -p "{UNITS}/$unit" {BEFORE}.draft; done
{render_durable_move(f"{BEFORE}.draft", BEFORE, is_tree=True)}
"""
"""Saves the present files, unless an interrupted change did so.  Makes room for the new ones."""


RESTART: Final = f"set -e\n{restart_units_command(app_paths.PRODUCTION)}"

END: Final = f"{render_durable_move(BEFORE, f'{BEFORE}.draft', is_tree=True)} && rm -rf {BEFORE}.draft {NEXT}"
"""Renames first, because a half deleted `BEFORE` would be restored as it is."""


def install_files_command(directory: str) -> str:
    """Return a command that makes the files in `NEXT` or `BEFORE` the installed ones.

    It removes the workers that are not among them, whose tasks may still finish.  It restarts nothing else.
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
    """A unit that had to be killed would stay in systemd's list of failures."""
    forget = f"systemctl reset-failed {units} 2>/dev/null || true"
    return f"systemctl disable --quiet --now {units}; {forget}; (cd {UNITS}; rm -f {units})"


def remove_workers(units: list[str]) -> str:
    """Return a command that stops and removes these units."""
    return f"set -e; {_remove_units_command(' '.join(units))}; systemctl daemon-reload"


STOP_ALL: Final = f"""set -e
systemctl stop '{FINISHING}*.scope'
units=$({INSTALLED})
[ -z "$units" ] || {{ {_remove_units_command("$units")}; }}
"""
