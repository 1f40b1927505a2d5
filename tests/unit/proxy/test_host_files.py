"""A node's proxy gets the files that only the host has, and no secret behind a link."""

import json
import os
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.errors import FileMissing
from flightmode.process.send_files import read_files_as_base64
from flightmode.proxy.fetch_unreadable_referenced_files import use_file_copies
from tests.unit.provision.plan_setup import TEXT

PROXY = """
[proxy]
users_file = "hidden/users"
socket_dir = "sockets"
[proxy.databases.shop]
user = "shop"
secret_file = "hidden/pool"
[proxy.auth_query]
user = "asker"
secret_file = "open"
"""


@pytest.fixture
def sender(tmp_path: Path) -> Iterator[str]:
    """A socket that sends the files of `host` as those of `hidden`, which the proxy can't see."""
    (tmp_path / "host").mkdir()
    path = str(tmp_path / "s")

    def serve() -> None:
        while True:
            try:
                link = listener.accept()[0]
            except OSError:
                return
            with link:
                found = read_files_as_base64(map(str, (tmp_path / "host").iterdir()))
                link.sendall(json.dumps(found).replace("/host/", "/hidden/").encode())

    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path)
        listener.listen()
        (thread := threading.Thread(target=serve)).start()
        yield path
        listener.shutdown(socket.SHUT_RDWR)
        thread.join()


def test_each_reading_of_the_settings_gets_fresh_copies(tmp_path: Path, sender: str) -> None:
    config, run_dir = parse_config(TEXT + PROXY, base=tmp_path), tmp_path / "run"
    (tmp_path / "open").touch()
    (tmp_path / "host/pool").write_text("pool")
    for text in ("first", "second"):
        (tmp_path / "host/users").write_text(text)
        proxy = use_file_copies(config, run_dir, sender).proxy
        users, pool = proxy.users_file, proxy.databases["shop"].secret_file
        assert users is not None
        assert pool is not None
        assert (users.read_text(), pool.read_text()) == (text, "pool")
        assert users.stat().st_mode & 0o777 == 0o600
        assert (proxy.auth_query, proxy.socket_dir) == (
            config.proxy.auth_query,
            tmp_path / "sockets",
        )
    (tmp_path / "host/users").unlink()
    with pytest.raises(FileMissing, match="hidden/users"):
        use_file_copies(config, run_dir, sender)
    assert use_file_copies(config, run_dir, str(tmp_path / "none")) is config


def test_a_secret_is_sent_only_by_its_own_name(tmp_path: Path) -> None:
    closed = tmp_path / "secrets"
    closed.mkdir()
    for each in (closed / "users", tmp_path / "plain"):
        each.write_text("marker")
    links = {"to-secret": closed / "users", "to-plain": tmp_path / "plain", "way": closed}
    for name, target in links.items():
        (tmp_path / name).symlink_to(target)
    os.mkfifo(tmp_path / "pipe")
    names = ("secrets/users", "to-plain", "to-secret", "way/users", "pipe", "missing")
    paths = [str(tmp_path / name) for name in names]
    assert list(read_files_as_base64(paths, [str(closed)])) == paths[:2]
