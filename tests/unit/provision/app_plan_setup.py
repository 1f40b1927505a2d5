"""The setup that `test_app_plan.py` shares with other tests."""

from dataclasses import replace

from flightmode.config import parse_config
from flightmode.model.app import app_paths
from flightmode.model.hosts.optional_part_host_facts import AppFacts
from flightmode.parts.app.deploy.provision.plan import list_app_units
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.facts.host_facts import HostFacts
from tests.unit.provision.plan_setup import BUNDLE, TEXT, done

PLAIN = f'{TEXT}[entry]\nmachines = ["ams", "web"]\n[app]\ncommand = "serve"\n'
WITH_MAIL = f'{PLAIN}workers.mail = "send"\n'


def host(text: str, name: str = "web") -> DesiredHost:
    return build_desired_host(parse_config(text), name, BUNDLE)


def has(text: str, name: str = "web", *, released: bool = True, state: str = "active") -> HostFacts:
    """The facts of a machine that was provisioned with this flightmode.toml."""
    had = host(text, name)
    found, units = done(replace(had, files=(*had.files, *had.app_files))), list_app_units(had)
    of_app = AppFacts(True, released, units=dict.fromkeys(units, state), enabled=frozenset(units))
    return replace(found, users=found.users | {app_paths.USER}, app=of_app)
