"""Tests what becomes of [entry] when a node is replaced."""

import pytest

from flightmode.config import Config, parse_config
from flightmode.config.derived.derive_entry_site import site_of
from flightmode.config.schema import NodeSettings
from flightmode.errors import ConfigInvalid, RequestWrong
from flightmode.model.cluster.member import NodeKind
from flightmode.operations.nodes.replacement_plan import config_text_after_exchange, warn_if_entry_is_lost
from flightmode.provision.rollout.node_replacement_order import NodeExchange
from tests.unit.config.text.entry_edit_setup import TEXT

PUBLIC = '[entry.addresses]\nams = ["203.0.113.1"]\nfra = ["203.0.113.2"]\n'


def after(text: str, out: str, target: Config | None = None) -> tuple[dict[str, str], list[str]]:
    """Replace `out` with ber, and return the machine of each public address and the warnings."""
    before = parse_config(text, name="it")
    exchange = NodeExchange(out, "ber", NodeSettings(kind=NodeKind.DATABASE, host="10.0.0.4"))
    edited = config_text_after_exchange(text, before, exchange, target)
    assert "# the shop" in edited
    config = parse_config(edited, name="it")
    site = site_of(config)
    assert site is not None
    return site.machine_by_address, warn_if_entry_is_lost(before, config, exchange)


@pytest.mark.parametrize("listed", ["", 'machines = ["ams", "fra"]\n'])
def test_the_new_node_takes_over_the_entry(listed: str) -> None:
    assert after(TEXT + listed, "fra") == ({"10.0.0.1": "ams", "10.0.0.4": "ber"}, [])


def test_a_third_database_node_joins_only_the_default() -> None:
    assert "ber" in after(TEXT, "wit")[0].values()
    assert "ber" not in after(f'{TEXT}machines = ["ams", "fra"]\n', "wit")[0].values()


def test_a_node_whose_public_address_is_unknown_is_not_published() -> None:
    addresses, (warning,) = after(TEXT + PUBLIC, "fra")
    assert addresses == {"203.0.113.1": "ams"}
    assert "ber gets no web entry yet" in warning
    assert after(TEXT + PUBLIC, "wit") == ({"203.0.113.1": "ams", "203.0.113.2": "fra"}, [])


def test_a_move_knows_the_new_public_address() -> None:
    target = (TEXT + PUBLIC).replace("fra", "ber").replace('.2"', '.4"')
    addresses, _ = after(TEXT + PUBLIC, "fra", parse_config(target, name="it"))
    assert addresses == {"203.0.113.1": "ams", "203.0.113.4": "ber"}


def test_the_only_entry_is_not_dropped() -> None:
    text = f'{TEXT}machines = ["fra"]\naddresses = {{fra = ["203.0.113.2"]}}\n'
    with pytest.raises(RequestWrong, match="fra has the only web entry"):
        after(text, "fra")


def test_the_witness_is_no_entry_machine() -> None:
    with pytest.raises(ConfigInvalid, match="can't run the proxy"):
        parse_config(f'{TEXT}machines = ["ams", "wit"]\n', name="it")
