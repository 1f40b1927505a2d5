"""`people add` sets the time zone that decides what is night."""

from pathlib import Path

import pytest

from flightmode.operations.local.cluster_dir import load_cluster_dir
from tests.unit.commands import flightmode


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("local", "table", "zone"),
    [
        ("Asia/Tokyo", "", "Asia/Tokyo"),
        ("Asia/Tokyo", "[alerts]", "Asia/Tokyo"),
        (":Asia/Tokyo", '[alerts]\nfirst_aid = "never"', "Asia/Tokyo"),
        ("Asia/Tokyo", '[alerts]\ntime_zone = "UTC"', "UTC"),
        ("Etc/UTC", "", None),
        ("JST-9", "", None),
    ],
)
def test_a_file_without_a_zone_gets_that_of_the_laptop_or_else_a_hint(
    local: str,
    table: str,
    zone: str | None,
    toml: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("TZ", local)
    toml.write_text(f"{toml.read_text()}\n{table}\n")
    for who in ("jo", "anna"):
        ran = flightmode(capsys, "people", "add", who, "-a", "ntfy://127.0.0.1:9/x", "--no-greeting", "--config", toml)
        assert f"in the time zone {zone or 'UTC'}" in ran.out
        assert ("Set alerts.time_zone" in ran.out) == (zone is None)
    config = load_cluster_dir(toml).config
    assert (config.alerts.time_zone, [*config.people]) == (zone or "UTC", ["jo", "anna"])
