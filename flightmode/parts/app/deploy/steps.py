"""The steps that switch and restart the application on one machine.  Each may be repeated.  Pure."""

from dataclasses import dataclass
from typing import Final

from flightmode.config import Config
from flightmode.model.app.app_paths import PRODUCTION, AppInstance
from flightmode.model.hosts.durable_shell import render_durable_move, render_flush
from flightmode.parts.app.deploy.migration_steps import render_hold_action
from flightmode.parts.app.machines.disk_scripts import write_atomically
from flightmode.parts.app.machines.image_access import prepare_for_image, prepare_for_source
from flightmode.parts.app.machines.steps import AppUnit, LockedStep, Release
from flightmode.parts.app.machines.unit_scripts import check_health, list_app_units
from flightmode.parts.app.release.static.steps import publish_static_files
from flightmode.parts.app.workers.steps import LIST_STILL_FINISHING, RESTART_WORKERS, RESUME_WORKERS, restart_worker
from flightmode.program_files import render_program
from flightmode.provision.desired.desired_state import UNITS
from flightmode.shell_template import sh

_HELD_STOP_S: Final = 1


@dataclass(frozen=True, slots=True)
class Switch(LockedStep):
    """Start a built release in the place of the current one.  switch_release.sh has the order."""

    release: Release
    keeps_paused: bool = False
    """Whether paused workers stay so."""
    is_first_start: bool = False
    """Whether an image's start script may migrate.  Then its web server starts alone."""
    ends_hold: bool = False
    """Whether requests are held.  Then the web server starts first, and the hold ends as soon as it answers."""
    defers_wait: bool = False
    """Whether a later `CheckHealth` checks that the workers stay up, so that this step need not wait."""

    def render_change(self, config: Config) -> str:
        return switch_release(
            config,
            self.release,
            keeps_paused=self.keeps_paused,
            is_first_start=self.is_first_start,
            ends_hold=self.ends_hold,
            defers_wait=self.defers_wait,
        )


@dataclass(frozen=True, slots=True)
class StopApplication(LockedStep):
    """Take back the first release of a machine, which has no earlier one to switch to."""

    def render_change(self, config: Config) -> str:
        return stop_app(config)


@dataclass(frozen=True, slots=True)
class RestartUnit(LockedStep):
    """Restart the web server, or one worker, in the current release."""

    unit: AppUnit

    def render_change(self, config: Config) -> str:
        if self.unit != PRODUCTION.web_unit:
            return restart_worker(self.unit)
        return sh(t"systemctl reset-failed {self.unit} 2>/dev/null || :\nsystemctl restart {self.unit}")


def switch_release(
    config: Config,
    release: str,
    *,
    keeps_paused: bool = False,
    is_first_start: bool = False,
    ends_hold: bool = False,
    defers_wait: bool = False,
) -> str:
    """Make the release the current one, restart the units, and check them."""
    at = config.app.instance
    check_web_server = check_health(
        config, within_s=config.app.start_s, is_steady=False, units=[at.web_unit], since="$since", takes_any_answer=True
    )
    return render_program(
        __file__,
        "switch_release.sh",
        at=at,
        release=release,
        prepare_for_image=prepare_for_image(at, release),
        prepare_for_source=prepare_for_source(at),
        replace_current_link=render_durable_move(f"{at.current_link}.new", at.current_link),
        publish_static_files=publish_static_files(at.root),
        resume_workers=RESUME_WORKERS if at == PRODUCTION and not keeps_paused else "",
        is_first_start="true" if is_first_start else "false",
        stop_held_web_server=_stop_held_web_server(at) if ends_hold else "",
        check_web_server=check_web_server if is_first_start or ends_hold else ":",
        end_hold=f"{render_hold_action(config, 'end')} || :" if ends_hold else "",
        restart_workers=_restart_workers_command(at),
        restart_web_server=_restart_command(at.web_unit),
        list_still_finishing=LIST_STILL_FINISHING if at == PRODUCTION else "",
        check_health=check_health(
            config,
            within_s=config.app.start_s,
            is_steady=True,
            since="$since",
            checks_assets=True,
            defers_wait=defers_wait,
        ),
        mark_as_passed=write_atomically(at, at.passed_marker, release),
    )


def _stop_held_web_server(at: AppInstance) -> str:
    """Stop it within a second, because requests are held.  Otherwise an open stream would delay it for `stop_s`."""
    return f"""starts_alone=true
timeout {_HELD_STOP_S} systemctl stop {at.web_unit} || systemctl kill --signal=KILL {at.web_unit} || :"""


def stop_app(config: Config) -> str:
    """Leave the machine without a release."""
    at = config.app.instance
    return sh(t"""systemctl stop {list_app_units(config)}
rm -f {at.passed_marker} {at.current_link}
{render_flush(at.root):raw}""")


def list_units_command(at: AppInstance) -> str:
    """Return a command that prints the units of the web server and the workers."""
    return f"cd {UNITS} && ls -d {at.web_unit} {at.worker_unit_name('*')} 2>/dev/null || true"


def restart_units_command(at: AppInstance) -> str:
    """Return a command that restarts the web server and the workers.  Production's workers finish their tasks.

    The check that follows says more about a unit that does not start.
    """
    return f"{_restart_workers_command(at)}\n{_restart_command(at.web_unit)}"


def _restart_workers_command(at: AppInstance) -> str:
    if at == PRODUCTION:
        return RESTART_WORKERS
    return _restart_command(f"$(cd {UNITS} && ls -d {at.worker_unit_name('*')} 2>/dev/null || true)")


def _restart_command(units: str) -> str:
    """`units` is a shell word, which may give none."""
    return f"""units={units}
[ -z "$units" ] || systemctl reset-failed $units 2>/dev/null || :
[ -z "$units" ] || systemctl restart $units || :"""
