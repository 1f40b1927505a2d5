"""What the API process admits and expects, according to flightmode.toml."""

from pathlib import Path

from flightmode.api.server.auth import CallerKind
from flightmode.config import parse_config
from flightmode.daemon.api import build_access_control, expected_reporters
from tests.unit.config.parsing_setup import GOOD, changed
from tests.unit.config.rules.entry_rules_setup import ENTRY

SITES = {
    "shop": {"url": "https://SHOP.example.org:8443/cart"},
    "blog": {"url": "https://blog.example.org/"},
}


def test_only_the_listed_machines_count_as_entries(tmp_path: Path) -> None:
    access = build_access_control(parse_config(changed(entry=ENTRY)), None, tmp_path)
    kinds = [access.classify_certificate(each, "any") for each in ("entry.ams", "entry.wit", "ams")]
    assert kinds == [CallerKind.ENTRY, CallerKind.ANYBODY, CallerKind.NODE]
    assert build_access_control(parse_config(GOOD), None, tmp_path).entries == frozenset()


def test_a_provisioned_entry_has_a_proxy_and_the_websites_of_its_domains() -> None:
    config = parse_config(changed(entry=ENTRY, websites=SITES))
    expected = expected_reporters(config, provisioned_s=1.0)
    assert (list(dict(expected.apps)), expected.entry_sites) == (["ams", "fra"], ("shop",))
    assert expected_reporters(config).apps == expected_reporters(parse_config(GOOD), 1.0).apps == ()
