"""Decides what `provision` does about a host's application.  Pure."""

from collections.abc import Collection
from dataclasses import replace
from os.path import basename

from flightmode.config import Config
from flightmode.parts.app.deploy.provision.settings_scripts import remove_workers
from flightmode.parts.app.workers.steps import FINISH_TASKS
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.facts.host_facts import HostFacts
from flightmode.provision.step import AppWork, ProvisionStep

_STOPPED = ("inactive", "failed")


def list_app_units(host: DesiredHost) -> list[str]:
    """Return the units of the host's web server and workers."""
    return [basename(file.path) for file in host.app_files if file.path.endswith(".service")]


def merge_idle_app_files(_config: Config, host: DesiredHost, facts: HostFacts, _release: str) -> DesiredHost:
    """Treat the application's files like all others, unless it may be serving customers."""
    return host if facts.app.is_live else replace(host, files=(*host.files, *host.app_files))


def plan_app_steps(_config: Config, host: DesiredHost, facts: HostFacts, _due: Collection[str]) -> list[ProvisionStep]:
    """Return the steps that disturb no customer.  They run after the files are written and systemd has reloaded."""
    units = list_app_units(host)
    app = facts.app
    steps = []
    obsolete = [name for name in app.units if name not in units]
    if units and obsolete and not app.is_live:
        steps.append(ProvisionStep(f"remove {' '.join(obsolete)}", remove_workers(obsolete)))
    # A new worker of a live application has no unit file until `AppUpdate` installs it.
    installed = [name for name in units if name in app.units or not app.is_live]
    if disabled := [name for name in installed if name not in app.enabled]:
        command = f"systemctl enable --quiet {' '.join(disabled)}"
        steps.append(ProvisionStep("enable the application at boot", command))
    return steps


def plan_finishing_tasks(host: DesiredHost) -> list[ProvisionStep]:
    """Return the step that keeps a reboot from killing the workers' tasks."""
    title = "let the workers finish their tasks, for at most an hour"
    has_workers = len(list_app_units(host)) > 1
    return [ProvisionStep(title, FINISH_TASKS, lasts=True, tells=True, writes=False)] if has_workers else []


def find_remaining_work(host: DesiredHost, facts: HostFacts) -> AppWork:
    """Return what `AppUpdate` must do for this host, after the steps of all hosts."""
    app = facts.app
    if not host.app_files:
        return AppWork.REMOVE if app.is_installed or app.units else AppWork.NOTHING
    if not app.has_release:
        return AppWork.RELEASE
    is_changed = any(map(facts.lacks_file, host.app_files)) or {*app.units} != {*list_app_units(host)}
    # A unit that crashes is `activating` between its attempts, and a restart would not help it.
    is_stopped = any(state in _STOPPED for state in app.units.values())
    return AppWork.RESTART if is_changed or is_stopped or app.is_unfinished else AppWork.NOTHING
