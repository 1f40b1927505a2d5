"""A node that refuses at once takes no time from the nodes that answer."""

import socket
from pathlib import Path

import pytest

from tests.contract.cli_over_https_setup import Nodes, Shell, let_be_off


def test_status_needs_no_valid_settings_to_name_a_node_that_is_down(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Loading all settings for a hint takes seconds on a slow machine, and the other nodes' time
    would run out meanwhile.  With this unknown table, loading them would raise."""
    with Nodes(tmp_path) as nodes, socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        let_be_off(nodes, "fra", refusing.getsockname()[1])
        nodes.toml.write_text(f"{nodes.toml.read_text()}\n[half_typed]\n")
        shell, tls = Shell(nodes, capsys), ("--tls", str(tmp_path / "operator"))
        assert shell("status", "--json", *tls).json["writes"] == "ams"
        alone = shell("status", "--json", "--node", "fra", *tls)
        assert alone.error["hint"] == "ssh root@127.0.0.1 systemctl status flightmode-agent"
