"""Tests the check that PostgreSQL's port is free, which runs before the server starts."""

import socket
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.errors import PostgresPortTaken
from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.postgres.server import PostgresServer
from flightmode.postgres.system.port_check import check_port_free
from tests.unit.postgres.sample_node import CONFIG


def test_a_port_that_another_program_holds_is_named() -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        with pytest.raises(PostgresPortTaken, match=f"127.0.0.1:{port}") as refused:
            check_port_free("127.0.0.1", port)
    assert refused.value.hint_text == f"ss -ltnp 'sport = :{port}'"


def test_a_port_is_free_again_while_old_connections_to_it_linger() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listening:
        port = listening.getsockname()[1]
        with socket.create_connection(("127.0.0.1", port)):
            served, _ = listening.accept()
            served.close()
    check_port_free("127.0.0.1", port)


def test_an_address_that_is_not_ours_is_left_to_postgres() -> None:
    check_port_free("192.0.2.1", 5432)


def test_a_server_for_all_addresses_needs_the_port_on_each() -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        check_port_free("127.0.0.2", port)
        check_port_free("::1", port, on_all=True)
        with pytest.raises(PostgresPortTaken):
            check_port_free("127.0.0.2", port, on_all=True)


@pytest.mark.parametrize(("behind_nat", "also_at"), [(True, ()), (False, ("*",))])
async def test_such_a_server_does_not_start_on_half_of_its_addresses(
    behind_nat: bool, also_at: tuple[str, ...], tmp_path: Path
) -> None:
    config = replace(CONFIG, data_dir=tmp_path, socket_dir=tmp_path, log=tmp_path / "log")
    with socket.create_server(("127.0.0.1", 0)) as other:
        config = replace(config, host="127.0.0.2", port=other.getsockname()[1])
        server = PostgresServer(replace(config, behind_nat=behind_nat, also_at=also_at))
        with pytest.raises(PostgresPortTaken):
            await server.write_start_config(PostgresRole.STANDBY, following="fra", admit=True)
