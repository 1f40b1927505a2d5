"""A staging copy's proxy has the same pools as production, and connects only to the copy."""

import json
from pathlib import Path

from flightmode import _native
from flightmode.config import parse_config
from flightmode.parts.staging.proxy.settings import build_proxy_settings, pool_users, render_user_list
from tests.unit.proxy.staging_settings_setup import TOML


def test_it_has_productions_pools_and_the_copy_alone_behind_it(tmp_path: Path) -> None:
    config = parse_config(TOML, base=tmp_path)
    found = build_proxy_settings(config, "10.0.0.2", 5433, 6433, tmp_path)
    _native.check(json.dumps(found))
    assert found["nodes"] == {"copy": {"host": "10.0.0.2", "port": 5433}}
    assert found["listen"] == [{"host": "10.0.0.2", "port": 6433}]
    databases = json.loads(json.dumps(found["databases"]))
    assert {name: each["pool_size"] for name, each in databases.items()} == {"*": 7, "shop": 7}
    assert databases["shop"]["secret_file"] is None, "production's password"


def test_who_may_come_to_production_may_come_encrypted_and_with_a_password(tmp_path: Path) -> None:
    found = build_proxy_settings(parse_config(TOML, base=tmp_path), "10.0.0.2", 5433, 6433, tmp_path)
    rules = json.loads(json.dumps(found["auth"]))["rules"]
    told = [(each["type"], each["user"], each["address"], each["method"]) for each in rules]
    assert told[:2] == [
        ("hostssl", "all", "10.9.0.0/16", "scram-sha-256"),
        ("host", "ada", "all", "reject"),
    ]
    assert {each[0] for each in told[2:]} == {"hostssl"}


def test_a_name_or_a_password_with_a_quote_is_one_word() -> None:
    assert render_user_list({'a"b': "x y"}) == '"a""b" "x y"\n'


def test_a_name_that_would_break_the_list_is_left_out() -> None:
    assert render_user_list({"a\nb": "x", "c\r": "x", "zz\udce9": "x", "jörg": "y"}) == '"jörg" "y"\n'


def test_the_users_of_pools_need_a_password(tmp_path: Path) -> None:
    assert pool_users(parse_config(TOML, base=tmp_path)) == {"app"}
