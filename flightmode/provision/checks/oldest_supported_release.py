"""Judges whether a cluster is too old for this release: a read-only script, its parser, and the rule.  Pure.

A cluster must have finished its upgrade to 0.3.0 or later.  The last steps of that upgrade come after
the installation, so the installed release does not prove it.
"""

import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from flightmode.model.cluster.signing_keys import ORDER_KEY
from flightmode.model.hosts.host_process_releases import PROXY
from flightmode.model.hosts.release_order import OLDEST_VERSION, is_after_ce759504, is_older
from flightmode.model.node_users import NODE_GROUP
from flightmode.provision.desired.desired_state import ETC
from flightmode.provision.facts.probe_process_releases import HostProcesses, parse_process_probe, render_units_probe
from flightmode.shell_template import sh

_OLDEST_COMMIT: Final = "efdf1e11"
_SECRETS: Final = f"{ETC}/secrets"
_UNITS: Final = tuple(f"flightmode-{name}.service" for name in ("agent", "steward", "proxy", "entry"))
"""The fence is not checked: its protocol has not changed, and only a restart of PostgreSQL replaces it."""

UPGRADE_STATE_PROBE: Final = f"""{render_units_probe(_UNITS)}
! grep -qsx accept-unsigned {_SECRETS}/{ORDER_KEY} || echo unsigned
[ ! -e {_SECRETS}/apps-in-etcd ] || echo apps-in-etcd
[ ! -d {_SECRETS} ] || [ "$(stat -c %G {_SECRETS})" = {NODE_GROUP} ] || echo open-secrets"""


@dataclass(frozen=True, slots=True)
class UpgradeState:
    """How far one machine has been upgraded."""

    is_database_node: bool
    running: HostProcesses
    accepts_unsigned_orders: bool = False
    admits_apps_to_etcd: bool = False
    has_open_secrets: bool = False
    """Whether `secrets/` lacks the group that keeps PostgreSQL out.  Only a database node needs that."""


@dataclass(frozen=True, slots=True)
class RequiredUpgrade:
    """Why a cluster is too old, and how to upgrade it."""

    reasons: tuple[str, ...]
    commit: str
    """The release whose `upgrade` must run first."""
    old_proxies: tuple[str, ...]
    """The machines with an old proxy.  It keeps running after an upgrade while it has clients that can't move."""


def parse_upgrade_state(answer: str, *, is_database_node: bool) -> UpgradeState:
    """Parse the output of `UPGRADE_STATE_PROBE`."""
    lines = answer.splitlines()
    return UpgradeState(
        is_database_node,
        parse_process_probe(answer),
        accepts_unsigned_orders="unsigned" in lines,
        admits_apps_to_etcd="apps-in-etcd" in lines,
        has_open_secrets="open-secrets" in lines,
    )


def find_required_upgrade(states: Mapping[str, UpgradeState]) -> RequiredUpgrade | None:
    """Judge the machines that have answered.  Returns None if this release may change them."""
    installed = {name: state for name, state in states.items() if state.running.installed}
    node_releases = [state.running.installed for state in installed.values() if state.is_database_node]
    if node_releases and all(map(is_after_ce759504, node_releases)):
        # Any old machine has missed the nodes' upgrade, or dates from before a restore.  Let it catch up.
        return None
    reasons = tuple(f"{name} {reason}" for name, state in installed.items() for reason in _list_reasons(state))
    if not reasons:
        return None
    # 0.3.0 would downgrade a machine that already has a newer release.
    has_newer_release = any(not is_older(state.running.installed, "0.4.0.dev0") for state in installed.values())
    old_proxies = tuple(name for name, state in installed.items() if _has_old_proxy(state.running))
    return RequiredUpgrade(reasons, "ce759504" if has_newer_release else _OLDEST_COMMIT, old_proxies)


def _has_old_proxy(running: HostProcesses) -> bool:
    return any(process.name == PROXY and is_older(process.release, OLDEST_VERSION) for process in running.processes)


def _list_reasons(state: UpgradeState) -> Iterator[str]:
    if is_older(state.running.installed, OLDEST_VERSION):
        yield f"has the release {state.running.installed}"
        return
    for process in dict.fromkeys(state.running.processes):
        if is_older(process.release, OLDEST_VERSION):
            yield f"still runs the {process.name} of {process.release}"
    if state.admits_apps_to_etcd:
        yield "still lets application machines write to etcd"
    if state.is_database_node and state.accepts_unsigned_orders:
        yield "still obeys unsigned orders"
    if state.is_database_node and state.has_open_secrets:
        yield "still lets PostgreSQL read its secrets"


def describe_required_upgrade(required: RequiredUpgrade, repository: str | None, toml: str, *, has_new_ca: bool) -> str:
    """Return the error message, with upgrade commands that leave the installed `flightmode` unchanged.

    `repository` is the URL of Flightmode's git repository, if it is known.  With `has_new_ca`, `regain` has made the
    cluster's directory, and the machines don't trust it yet.
    """
    source = (
        shlex.quote(f"git+{repository}@{required.commit}") if repository else f'"git+file://$PWD@{required.commit}"'
    )
    older = f"uv tool run --python '>=3.11' --from {source} flightmode"
    config = sh(t"--config {toml}")
    steps = [f"{older} certs renew {config}"] if has_new_ca else []
    steps.append(f"{older} upgrade {config}")
    if required.old_proxies:
        steps.append(f"If an old proxy still has clients on {' or '.join(required.old_proxies)}, restart those clients")
    steps.append(f"flightmode upgrade {config}")
    return "\n  ".join(
        (
            f"this version needs a cluster that has finished its upgrade to {OLDEST_VERSION}:",
            *required.reasons,
            "Upgrade in these steps:" if repository else "In a clone of Flightmode's repository, take these steps:",
            *(f"{number}. {step}" for number, step in enumerate(steps, start=1)),
        )
    )
