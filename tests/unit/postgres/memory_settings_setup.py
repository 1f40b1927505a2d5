"""The setup that `test_memory_settings.py` shares with other tests."""

from flightmode.postgres.settings import PostgresConfig, ReplicationSettings, render_conf
from tests.unit.postgres.settings_setup import values_in


def rendered(config: PostgresConfig) -> dict[str, str]:
    return values_in(render_conf(config, ReplicationSettings(None, ()), 512))
