"""What a reload sends to the cache's HAProxy, and when it asks for a restart instead."""

import os
from pathlib import Path

import pytest

from flightmode.daemon import cache_proxy
from flightmode.parts.cache.reload_secrets import digest_fixed_settings


def test_a_proxy_gets_what_is_new_and_no_certificate_after_new_cas(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sent: list[str] = []

    def send(_: Path, command: str) -> str:
        sent.append(command.replace(f"{tmp_path}/", ""))
        return "Success!" if command.startswith("commit") else ""

    def reload_after(*changed: str) -> list[str]:
        for path in tmp_path.rglob("*"):
            at_s = 2 if path.name in changed else 1
            os.utime(path, (at_s, at_s))
        sent.clear()
        cache_proxy.reload_proxy(tmp_path, tmp_path)
        assert (tmp_path / "started").stat().st_mtime > 2
        return [each for each in sent if each.startswith(("commit", "set map"))]

    monkeypatch.setattr(cache_proxy, "_send_admin_command", send)
    (tmp_path / "tls").mkdir()
    for name in ("admin.sock", "proxy.cfg", "proxy.map", "tls/ca.crt", "tls/peer.pem"):
        (tmp_path / name).write_text("watcher word\n")
    with pytest.raises(OSError, match="cfg has changed"):
        reload_after("proxy.cfg")
    assert reload_after("proxy.map") == ["set map proxy.map watcher word"]
    both = ["commit ssl cert tls/peer.pem", "commit ssl ca-file tls/ca.crt"]
    assert reload_after("ca.crt", "peer.pem")[:-1] == both
    assert reload_after("ca.crt")[:-1] == both[1:]
    with pytest.raises(OSError, match="no certificate after new CAs"):
        reload_after("peer.pem")


def test_a_server_needs_a_restart_for_all_but_its_passwords(tmp_path: Path) -> None:
    def digest(password: str, hashes: str, rights: str) -> str:
        users = " ".join(f"#{each * 64}" for each in hashes)
        (tmp_path / "server.conf").write_text(f"masterauth {password}\nuser a on {users} {rights}\n")
        return digest_fixed_settings(tmp_path)

    assert digest("old", "a", "+info") == digest("new", "ab", "+info") != digest("old", "a", "+get")
