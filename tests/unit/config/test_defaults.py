"""A key that is missing from flightmode.toml means what `flightmode init` would have written."""

import tomllib
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest
import tomlkit

from flightmode.config import parse_config
from flightmode.config.derived.derived_values import policy_of
from tests.unit.commands import flightmode

RECORDED = Path(__file__).parents[2] / "stored_data"
PUBLIC_NODES = ("--database", "ams=203.0.113.1", "--database", "fra=203.0.113.2", "--witness", "wit=203.0.113.3")
DESCRIBE_THE_CLUSTER = ("cluster", "nodes")
"""These tables say what exists.  `postgres_major` is the version of the data, which no default may change."""


def list_differences(first: Mapping[str, Any], second: Mapping[str, Any], prefix: str = "") -> Iterator[str]:
    for key, value in first.items():
        if isinstance(value, dict) and isinstance(second.get(key), dict):
            yield from list_differences(value, second[key], f"{prefix}{key}.")
        elif value != second.get(key):
            yield f"{prefix}{key}"


@pytest.mark.parametrize(
    ("options", "differences"),
    [
        ((), set()),
        ((*PUBLIC_NODES, "--domain", "shop.example.org"), {"entry.domains"}),
    ],
)
def test_init_writes_no_behaviour_that_a_short_file_lacks(
    options: tuple[str, ...], differences: set[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert flightmode(capsys, "init", tmp_path, *options).status == 0
    text = (tmp_path / "flightmode.toml").read_text()
    tables = tomllib.loads(text)
    short = parse_config(tomlkit.dumps({name: tables[name] for name in DESCRIBE_THE_CLUSTER}))
    assert set(list_differences(parse_config(text).model_dump(), short.model_dump())) == differences


def test_the_file_of_the_first_release_gets_the_safe_behaviour() -> None:
    config = parse_config((RECORDED / "eba9a44" / "flightmode.toml").read_text())
    assert policy_of(config).wait_for_witness
    assert (config.api.token, config.api.public_status) == (False, False)
    assert config.alerts.rollback == "always"
    assert config.entry.overload_protection
    assert config.postgres.tune


def test_three_database_nodes_wait_for_no_witness() -> None:
    nodes = "".join(f'[nodes.n{number}]\nhost = "10.0.0.{number}"\n' for number in (1, 2, 3))
    assert not policy_of(parse_config(f'[cluster]\nname = "shop"\n{nodes}')).wait_for_witness
