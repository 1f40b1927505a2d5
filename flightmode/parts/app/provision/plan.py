"""Decides what `provision` does about a host's application.  Pure.

Before the first release, its files are written like all others.  After that they change only in the
machine's own turn, because a crash or a boot would bring unchecked settings to the customers.
"""

from dataclasses import replace
from os.path import basename

from flightmode.config import Config
from flightmode.model.entry import is_wildcard
from flightmode.parts.app.provision.commands import remove_workers
from flightmode.provision.desired_state import DesiredHost
from flightmode.provision.host_facts import HostFacts
from flightmode.provision.step import AppWork, ProvisionStep

_STOPPED = ("inactive", "failed")
_OLDER_KEYS = {"command", "health_path", "workers", "packages", "secrets_file", "database"}
_OLDER_KEYS |= {"build", "migrate", "lock_timeout_s", "start_s", "stop_s"}
"""The keys of [app] that a release without [app.staging] knows."""


def list_newer_settings(config: Config) -> list[str]:
    """Return what a release without [app.staging] refuses, also if it has its default value.

    With such a file, that release's agent would not start again.
    """
    keys = [f"app.{each}" for each in sorted(config.app.model_fields_set - _OLDER_KEYS)]
    pools = (config.proxy, *config.proxy.databases.values(), *config.proxy.users.values())
    if any(each.model_dump(exclude_unset=True).get("replay") == "strict" for each in pools):
        keys.append('proxy.replay = "strict"')
    has_wildcard = any(is_wildcard(each.strip()) for each in config.entry.domains)
    return [*keys, "wildcard in entry.domains"] if has_wildcard else keys


def list_app_units(host: DesiredHost) -> list[str]:
    """Return the units of the host's web server and workers."""
    return [basename(file.path) for file in host.app_files if file.path.endswith(".service")]


def merge_idle_app_files(host: DesiredHost, facts: HostFacts) -> DesiredHost:
    """Treat the application's files like all others, if no customer can notice that."""
    return host if facts.app.is_live else replace(host, files=(*host.files, *host.app_files))


def plan_app_steps(host: DesiredHost, facts: HostFacts) -> list[ProvisionStep]:
    """Return the steps that disturb no customer.  They follow the files and systemd's reload."""
    units, had, steps = list_app_units(host), facts.app, []
    extra = [name for name in had.units if name not in units]
    if units and extra and not had.is_live:
        steps.append(ProvisionStep(f"remove {' '.join(extra)}", remove_workers(extra)))
    # A new worker of a live application has no file before the machine's turn.
    there = [name for name in units if name in had.units or not had.is_live]
    if disabled := [name for name in there if name not in had.enabled]:
        command = f"systemctl enable --quiet {' '.join(disabled)}"
        steps.append(ProvisionStep("enable the application at boot", command))
    return steps


def find_remaining_work(host: DesiredHost, facts: HostFacts, *, differs: bool) -> AppWork:
    """Return what is left after the steps of all hosts.  `differs`: whether an app file does."""
    had = facts.app
    if not host.app_files:
        return AppWork.REMOVE if had.is_installed or had.units else AppWork.NOTHING
    if not had.has_release:
        return AppWork.RELEASE
    is_changed = differs or {*had.units} != {*list_app_units(host)}
    # A unit that crashes is `activating` between its attempts, and a restart would not help it.
    is_stopped = any(state in _STOPPED for state in had.units.values())
    return AppWork.RESTART if is_changed or is_stopped or had.is_unfinished else AppWork.NOTHING
