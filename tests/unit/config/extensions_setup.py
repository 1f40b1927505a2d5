"""The setup that `test_extensions.py` shares with other tests."""

from flightmode.config import Config, parse_config
from tests.unit.provision.plan_setup import TEXT


def config(extensions: str, parameters: str = "") -> Config:
    tables = f"[postgres]\nextensions = {extensions}\n[postgres.parameters]\n{parameters}"
    return parse_config(TEXT + tables, name="it")
