"""PostgreSQL checks new access rules before it uses them.  If they fail, the old ones stay."""

import asyncio
from dataclasses import replace

import psycopg
import pytest

from flightmode.errors import SettingsRefused
from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.postgres import settings
from flightmode.postgres.server import PostgresServer
from flightmode.postgres.settings import PostgresPeer
from tests.integration.postgres_server import Machine, Node

BAD = "hostssl all all 10.9.9.0/99 scram-sha-256"
"""A rule with an invalid mask. It makes PostgreSQL ignore the whole file."""


async def _enters(node: Node) -> None:
    async with await psycopg.AsyncConnection.connect(node.client()):
        pass


def _with(node: Node, *rules: str) -> PostgresServer:
    """Return a `PostgresServer` for the node with these rules, as after an edit of the toml."""
    return PostgresServer(replace(node.config, hba=rules))


@pytest.mark.slow
async def test_a_rule_that_postgres_does_not_take_is_told_and_shuts_nobody_out(
    machine: Machine,
) -> None:
    ams = await machine.primary()
    again = _with(ams, *ams.config.hba, BAD)
    with pytest.raises(SettingsRefused, match="invalid CIDR mask"):
        await again.apply_settings()
    await _enters(ams)
    seen = await ams.observe(again)
    assert seen.admits_clients
    assert any(BAD in each for each in seen.refused_settings)
    await again.close()


@pytest.mark.slow
async def test_it_starts_again_with_the_rules_of_before(machine: Machine) -> None:
    ams = await machine.primary()
    await ams.stop()
    ams.server = _with(ams, *ams.config.hba, BAD)
    await ams.start(PostgresRole.PRIMARY, admit=False)
    with pytest.raises(psycopg.OperationalError, match=r"no pg_hba\.conf entry"):
        await _enters(ams)
    await ams.server.admit_clients()
    await ams.until("clients are let in", lambda seen: seen.admits_clients)
    await _enters(ams)


@pytest.mark.slow
async def test_rules_that_were_edited_while_it_was_down_are_taken_up(machine: Machine) -> None:
    ams = await machine.primary()
    await ams.stop()
    new = "hostssl ledger app 10.9.9.9/32 scram-sha-256"
    ams.server = _with(ams, *ams.config.hba, new)
    await ams.start(PostgresRole.PRIMARY, admit=True)
    await ams.observe()
    text = await asyncio.to_thread((ams.config.data_dir / settings.HBA).read_text)
    assert new in text.splitlines()


async def test_behind_a_rule_that_can_not_be_heeded_nobody_is_let_in(machine: Machine) -> None:
    """The invalid rule may be meant to reject clients that a later rule admits."""
    ams = await machine.primary()
    (ams.config.data_dir / settings.HBA).write_text(settings.render_hba(ams.config, admit=False, taken=()))
    again = _with(ams, BAD.replace("scram-sha-256", "reject"), *ams.config.hba)
    await again.admit_clients()
    await again.close()
    with pytest.raises(psycopg.OperationalError, match=r"no pg_hba\.conf entry"):
        await _enters(ams)


@pytest.mark.slow
async def test_a_new_node_is_let_in_also_while_clients_are_not(machine: Machine) -> None:
    """Clients may be kept out until the new node has every acknowledged commit."""
    ams = await machine.primary()
    await ams.stop()
    await ams.start(PostgresRole.PRIMARY, admit=False)
    lyon = PostgresPeer("lyo", "10.9.9.9", 5432)
    again = PostgresServer(replace(ams.config, peers=(*ams.config.peers, lyon)))
    await again.apply_settings()
    await again.close()
    text = await asyncio.to_thread((ams.config.data_dir / settings.HBA).read_text)
    assert "replication flightmode_replication 10.9.9.9/32" in text
    assert not settings.hba_admits_clients(text)
    assert settings.parse_accepted_hba_rules(text) == ams.config.hba
