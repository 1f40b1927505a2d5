"""Tests what a running proxy gives its data path at a reload."""

import json
from pathlib import Path
from unittest.mock import Mock

from flightmode.config import parse_config
from flightmode.daemon.proxy import ProxyProcess
from flightmode.pki import CertificateAuthority, write_private
from flightmode.proxy.rust_proxy_settings import ProxyPaths
from tests.unit.provision.plan_setup import TEXT


async def test_a_reload_gives_the_data_path_the_passwords_of_that_moment(tmp_path: Path) -> None:
    def reload(settings: str) -> None:
        given.append(Path(json.loads(settings)["auth"]["users_file"]).read_text())

    CertificateAuthority.create("main").issue_node("ams", ["10.0.0.1"]).save(tmp_path, "node")
    config, given = parse_config(TEXT), list[str]()
    places = ProxyPaths(tmp_path, "node", tmp_path, tmp_path / "run")
    running = ProxyProcess(Mock(reload=reload), lambda: config, places, config)
    for current, both in (("old", ""), ("old", "old\nnew"), ("new", "old\nnew"), ("new", "")):
        write_private(tmp_path / "app", current)
        write_private(tmp_path / "app.both", both)
        await running.reload()
    assert given == [
        '"app" "old"\n',
        '"app" "old" also "new"\n',
        '"app" "new" also "old"\n',
        '"app" "new"\n',
    ]
