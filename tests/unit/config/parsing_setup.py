"""The setup that `test_parsing.py` shares with other tests."""

import pytest
import tomlkit

from flightmode.config import parse_config
from flightmode.errors import ConfigInvalid

GOOD = """\
[cluster]
name = "main"

[nodes.ams]
host = "10.0.0.1"
[nodes.fra]
host = "10.0.0.2"
postgres_port = 5433
[nodes.wit]
kind = "witness"
host = "fd00::3"
"""


def problems(text: str) -> tuple[str, ...]:
    with pytest.raises(ConfigInvalid) as caught:
        parse_config(text)
    return caught.value.problems


def changed(**tables: dict[str, object]) -> str:
    """Return `GOOD` with these settings added to their tables."""
    document = tomlkit.parse(GOOD).unwrap()
    for table, values in tables.items():
        document[table] = {**document.get(table, {}), **values}
    return tomlkit.dumps(document)
