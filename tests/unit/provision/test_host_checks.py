"""Hosts whose Debian has another PostgreSQL than flightmode.toml names."""

from dataclasses import replace

from flightmode.provision.host_checks import reasons_against
from tests.unit.provision.test_plan import BARE, CONFIG, NOW_S, want

DEBIAN_13 = replace(BARE, version="13")


def test_a_missing_major_version_has_advice_for_a_new_and_an_existing_cluster() -> None:
    (reason,) = reasons_against(CONFIG, want("ams"), DEBIAN_13, NOW_S)
    assert "For a new cluster, set cluster.postgres_major = 17" in reason
    assert "add the apt source that the other nodes use for 15" in reason


def test_another_apt_source_may_offer_the_version() -> None:
    offered = replace(DEBIAN_13, offered=frozenset({"postgresql-15"}))
    assert reasons_against(CONFIG, want("ams"), offered, NOW_S) == ()
