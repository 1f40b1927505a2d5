"""Tests how a proxy that was started by hand gets its socket directory."""

import os
import socket
import stat
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.daemon import proxy as daemon
from flightmode.errors import ConfigInvalid, PortTaken, SocketDirUnusable
from flightmode.proxy.rust_proxy_settings import ProxyPaths
from flightmode.proxy.socket_dir import check_socket_dir, drop_deleted_socket, make_socket_dir
from tests.unit.provision.plan_setup import TEXT


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def test_a_missing_directory_is_created_for_every_user_and_then_left_alone(tmp_path: Path) -> None:
    directory, before = tmp_path / "a/b", os.umask(0o077)
    try:
        check_socket_dir(directory, 1)
        assert not directory.parent.exists()
        make_socket_dir(directory, 1)
    finally:
        os.umask(before)
    assert (mode(directory.parent), mode(directory)) == (0o755, 0o755)
    directory.chmod(0o750)
    make_socket_dir(directory, 1)
    assert mode(directory) == 0o750


@pytest.mark.parametrize(("name", "why"), [("file/x", "not a directory"), ("x" * 99, "allows 107")])
def test_an_impossible_path_is_refused(tmp_path: Path, name: str, why: str) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(SocketDirUnusable, match=f"{why}. Name a new directory") as caught:
        make_socket_dir(tmp_path / name, 1)
    assert caught.value.exit_status == PortTaken.exit_status == 69, "as for a TCP port"


def test_the_hint_gives_away_only_a_missing_or_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def hint(directory: Path) -> str:
        with pytest.raises(SocketDirUnusable, match="can't write in") as caught:
            check_socket_dir(directory, 1)
        return caught.value.hint_text

    # Root may write everywhere.
    monkeypatch.setattr(os, "access", lambda _, how: not how & os.W_OK)
    (tmp_path / "empty").mkdir()
    assert hint(tmp_path / "empty").startswith("sudo install -d -m 0755 -o ")
    assert hint(tmp_path / "new").endswith(f" {tmp_path}/new")
    assert "install" not in hint(tmp_path)


def test_an_inherited_socket_is_dropped_only_if_its_file_was_deleted(tmp_path: Path) -> None:
    path = tmp_path / "s"
    with socket.socket(socket.AF_UNIX) as unix, socket.socket() as tcp:
        unix.bind(str(path))
        unix.listen()
        numbers = [tcp.fileno(), os.dup(unix.fileno())]
        assert drop_deleted_socket(numbers, path) == numbers
        path.unlink()
        assert drop_deleted_socket(numbers, path) == [tcp.fileno()]


def test_the_proxy_creates_the_directory_before_it_listens(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    directory, seen = tmp_path / "s", []
    config = parse_config(f'{TEXT}[proxy]\nsocket_dir = "{directory}"\nusers_file = "u"\n', name="it")
    monkeypatch.setattr(daemon, "check_proxy_can_start", lambda *_: {})
    monkeypatch.setattr("flightmode._native.Proxy", lambda *_: seen.append(mode(directory)))
    daemon._start_data_path(config, ProxyPaths(tmp_path, "client", tmp_path, tmp_path / "run"), [])
    assert seen == [0o755]


def test_the_refusal_of_a_bridge_address_says_what_to_type() -> None:
    with pytest.raises(ConfigInvalid) as caught:
        parse_config(f'{TEXT}[proxy]\nhost = "172.17.0.1"\n', name="it")
    assert 'with socket_dir = "/run/flightmode-proxy"' in caught.value.message
    assert "-v /run/flightmode-proxy:/run/flightmode-proxy:ro" in caught.value.message
