"""What an optional part adds to a host, and to the plans that set the host up and remove it."""

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from pathlib import Path
from typing import ClassVar

from flightmode.config import Config
from flightmode.hooks import load_all_hooks, load_hooks
from flightmode.provision.desired.desired_state import DesiredHost, HostBundle
from flightmode.provision.facts.host_facts import HostFacts
from flightmode.provision.step import HostPlan, ProvisionStep

AddToState = Callable[[Config, DesiredHost, HostBundle], DesiredHost]
"""Adds packages, files and units.  It returns a host that needs none of them unchanged."""
Steps = Iterable[ProvisionStep]


class StateStage(Enum):
    """When a part adds to the desired state.  `desired_with_parts.py` has the core's own turns between these."""

    BASE = auto()
    WEB = auto()
    BACKGROUND = auto()
    SERVICES = auto()
    LAST = auto()


class UninstallStage(Enum):
    """When a part's steps run in an uninstall."""

    FIRST = auto()
    BEFORE_STOP = auto()
    AFTER_STOP = auto()


@dataclass(frozen=True, slots=True)
class HostHooks:
    """One part's share of `provision`."""

    PLACE: ClassVar[str] = "host"

    level: int
    """A part is set up after those of a lower level.  It is checked and removed before them."""
    add_to_bundle: Callable[[Config, Path, str, HostBundle], HostBundle] = lambda _c, _home, _name, bundle: bundle
    """Adds what the named host gets from the cluster's directory."""
    tls_dirs: Callable[[Config, Path, str], Mapping[str, Path]] = lambda *_: {}
    """The directories of the named host's client certificates, each by its name in a warning."""
    add_to_state: Mapping[StateStage, Iterable[AddToState]] = field(default_factory=dict)
    """Adds to the desired state."""
    render_facts: Callable[[DesiredHost], str] | None = None
    """Renders the part's lines of the facts script."""
    parse_facts: Callable[[HostFacts, str], HostFacts] = lambda facts, _answer: facts
    """Adds what these lines have printed."""
    list_obstacles: Callable[[Config, DesiredHost, HostFacts], Iterable[str]] = lambda *_: ()
    """Says why the host can't have the part with this release.  Each sentence continues after the host's name."""
    adapt_state: Callable[[Config, DesiredHost, HostFacts, str], DesiredHost] = lambda _c, host, _facts, _r: host
    """Adapts the desired state to the facts and to the release."""
    list_units_to_mask: Callable[[Config, DesiredHost, HostFacts], Iterable[str]] = lambda *_: ()
    """Names Debian's units that the part's packages would start."""
    plan_removal: Callable[[DesiredHost, HostFacts], Steps] = lambda *_: ()
    """Removes what flightmode.toml no longer names."""
    plan_before_start: Callable[[DesiredHost, HostFacts, Collection[str]], Steps] = lambda *_: ()
    """Runs before any unit starts.  It gets the paths of the changed files."""
    plan_after_start: Callable[[Config, DesiredHost, HostFacts, Collection[str]], Steps] = lambda *_: ()
    """Runs after the core's starts and restarts.  It gets the units that are due for a restart."""
    restart_commands: Mapping[str, str] = field(default_factory=dict)
    """By unit: what `upgrade --system` runs in place of `systemctl restart`."""
    plan_before_reboot: Callable[[DesiredHost], Steps] = lambda _: ()
    """Runs before `upgrade --system` reboots the host.  A failure prevents the reboot."""
    finish_plan: Callable[[HostPlan, DesiredHost, HostFacts], HostPlan] = lambda plan, _host, _facts: plan
    """Notes what is left to do after the steps of all hosts."""
    check_services: Callable[[Config, DesiredHost], Iterable[str]] = lambda *_: ()
    """Renders shell commands that print a line for each thing that does not serve."""
    plan_uninstall: Mapping[UninstallStage, Callable[[DesiredHost, Collection[str]], Steps]] = field(
        default_factory=dict
    )
    """Removes the part with Flightmode.  It gets the parts' directories that the host still has."""


def load_host_hooks(config: Config | None = None) -> list[HostHooks]:
    """Return the hooks by level.  Without `config` those of all parts, since a host may have a dropped one."""
    found = load_all_hooks(HostHooks) if config is None else load_hooks(HostHooks, config)
    return sorted(found, key=lambda hooks: hooks.level)
