"""The setup that `test_entry_facts.py` shares with other tests."""

from flightmode.config import parse_config
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.desired_with_parts import build_desired_host
from tests.unit.provision.golden import ENTRY
from tests.unit.provision.plan_setup import BUNDLE, TEXT

CONFIG = parse_config(f'{TEXT}[entry]\n{ENTRY}machines = ["ams", "web"]\n', name="it")


def want(name: str) -> DesiredHost:
    return build_desired_host(CONFIG, name, BUNDLE)
