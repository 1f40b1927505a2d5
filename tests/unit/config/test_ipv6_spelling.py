"""Tests that an IPv6 address is the same address in each of its spellings."""

import pytest

from flightmode.config import parse_config, policy_of
from flightmode.daemon.api import expected_reporters
from flightmode.errors import ConfigInvalid
from tests.unit.provision.plan_setup import TEXT

IPV6 = TEXT.replace('"10.0.0.', '"2001:db8::')


def test_a_proxy_is_known_by_the_address_that_postgres_reports() -> None:
    config = parse_config(IPV6.replace("2001:db8::9", "2001:0DB8:0::9"), name="it")
    assert policy_of(config).proxies == ("2001:db8::9",)
    assert expected_reporters(config).apps == (("web", "2001:db8::9"),)


@pytest.mark.parametrize("other", ["2001:db8::2", "2001:db8::9"])
def test_two_machines_cannot_have_one_address(other: str) -> None:
    with pytest.raises(ConfigInvalid, match="is already"):
        parse_config(IPV6.replace(other, "2001:db8:0::1"), name="it")
