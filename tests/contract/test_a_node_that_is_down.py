"""A node that refuses at once takes no time from the nodes that answer."""

import socket
from pathlib import Path

import pytest

from flightmode.operations.contacts import Glance
from tests.contract.test_cli_over_https import Nodes, Shell, let_be_off


def test_status_does_not_load_all_settings_while_it_waits_for_other_nodes(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a slow machine that took longer than a connection may, and no node seemed to answer."""
    loaded: list[str] = []
    monkeypatch.setattr(Glance, "login", lambda _, host: loaded.append(host) or host)
    with Nodes(tmp_path) as nodes, socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        let_be_off(nodes, "fra", refusing.getsockname()[1])
        shell = Shell(nodes, capsys)
        assert shell("status", "--json").json["writes"] == "ams"
        assert loaded == []
        alone = shell("status", "--json", "--node", "fra")
        assert alone.error["hint"] == "ssh 127.0.0.1 systemctl status flightmode-agent"
