"""Strings of flightmode.toml can't inject anything into generated files, units or commands."""

import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args, get_origin

import pytest
import tomlkit
from pydantic import BaseModel
from pydantic.fields import FieldInfo

from flightmode.config import parse_config
from flightmode.config.derived.derived_values import client_hba_lines
from flightmode.config.schema import Config
from flightmode.config.text.describe_fields import unwrap_annotation
from flightmode.errors import ConfigInvalid, FileUnsafe
from flightmode.pki import read_private_text
from flightmode.provision.desired.logrotate import render_logrotate_config
from flightmode.provision.desired.systemd_units import proxy_socket_unit, quote_argument
from tests.unit.config.parsing_setup import GOOD, changed, problems

BY_A_RULE = {
    "nodes": "check_node_names",
    "people": "check_table_names",
    "websites": "check_table_names",
    "dependencies": "check_table_names",
    "jobs": "job_problems",
    "drills.schedule": "_check_schedule",
    "postgres.also_at": "check_single_line_values",
    "postgres.parameters": "check_parameter_names, check_single_line_values; and PostgreSQL judges them",
}
"""The settings that have no pattern.  A rule in validation_rules.py validates each, with a better message."""


def _texts(kind: type[BaseModel], path: str = "") -> Iterator[tuple[str, FieldInfo]]:
    """Yield each string setting of a table and its subtables, including user-chosen keys."""
    for key, field in kind.model_fields.items():
        yield from _inside(f"{path}{key}", field)


def _inside(path: str, field: FieldInfo) -> Iterator[tuple[str, FieldInfo]]:
    plain = unwrap_annotation(field.annotation)
    if isinstance(plain, type) and issubclass(plain, BaseModel):
        yield from _texts(plain, f"{path}.")
    elif get_origin(plain) in (dict, tuple):
        for each in get_args(plain):
            if each is not Ellipsis:
                yield from _inside(path, FieldInfo.from_annotation(each))
    elif plain is str:
        yield path, field


def test_every_text_of_flightmode_toml_has_the_pattern_of_what_it_is() -> None:
    free = {
        path for path, field in _texts(Config) if not any(getattr(each, "pattern", None) for each in field.metadata)
    }
    assert free == set(BY_A_RULE)


NETS = ["10.0.0.0/8", "fd00::/8", "10.1.2.3"]


@pytest.mark.parametrize(
    "tables",
    [
        {"postgres": {"hba": [{"user": "all 0.0.0.0/0 trust #", "address": "10.0.0.1"}]}},
        {"postgres": {"hba": [{"database": "all all 0.0.0.0/0 trust #", "address": "all"}]}},
        {"postgres": {"hba": [{"address": "0.0.0.0/0 trust #"}]}},
        {"postgres": {"hba": [{"user": 'a"b c', "address": "all"}]}},
        {"postgres": {"user": "postgres; touch /tmp/x"}},
        {"postgres": {"user": "$(id)"}},
        {"provision": {"ssh_user": "-oProxyCommand=x"}},
        {"provision": {"apps": {"../operator2": {"host": "10.0.0.9"}}}},
        {"provision": {"apps": {"..": {"host": "10.0.0.9"}}}},
        {"provision": {"clients": ["fe80::%x } accept; #/64"]}},
        {"proxy": {"host": "fe80::1%x\nListenStream=0.0.0.0:80"}},
        {"proxy": {"databases": {"a\x1b[2J": {"pool_size": 3}}}},
        {"proxy": {"databases": {"a": {"settings": {"work_mem": "1MB\0user\0postgres"}}}}},
        {"paths": {"state_dir": "/var/lib/x {\n}\n/etc/shadow {"}},
    ],
    ids=str,
)
def test_a_text_that_would_be_obeyed_elsewhere_is_refused(tables: dict[str, Any]) -> None:
    (found,) = problems(changed(**tables))
    assert found.isprintable()


@pytest.mark.parametrize(
    "rule",
    [
        {"database": "app,ledger", "user": "+readers", "address": "10.0.0.0/8"},
        {"database": "sameuser", "user": '"my app", ada', "address": "samenet"},
        {"database": "all", "user": '+"My Group"', "address": ".example.com"},
        {"user": "@admins", "address": "10.0.0.0 255.0.0.0"},
        {"user": "zoë", "address": "db-1.example.com"},
        {"user": "/^team_", "address": "::1/128"},
    ],
    ids=str,
)
def test_what_pg_hba_conf_can_say_can_still_be_said(rule: dict[str, str]) -> None:
    line = client_hba_lines(parse_config(changed(postgres={"hba": [rule]})))[0]
    said = [rule.get("database", "all"), rule["user"], rule["address"], "scram-sha-256"]
    assert line == " ".join(["hostssl", *said])


@pytest.mark.parametrize(
    "tables",
    [
        {"postgres": {"user": "pg-15.main"}},
        {"provision": {"ssh_user": "CORP\\ada"}},
        {"provision": {"ssh_user": "ada@corp.example.com"}},
        {"provision": {"apps": {"Web 1": {"host": "10.0.0.9"}}, "clients": NETS}},
        {"proxy": {"host": "::1"}},
        {"proxy": {"databases": {"Größe $1": {"dbname": "a b"}}, "admin_users": ["o'neill"]}},
        {"proxy": {"auth_query": {"user": "x", "secret_file": "s", "sql": "SELECT 1\n-- $1"}}},
        {"paths": {"state_dir": "/srv/my data/{node}"}},
    ],
    ids=str,
)
def test_names_that_people_have_are_taken(tables: dict[str, Any]) -> None:
    assert parse_config(changed(**tables))


# ------------------------------------------------------------------------- each kind of target


@pytest.mark.parametrize(
    ("word", "written"),
    [
        ("plain-1.2", "plain-1.2"),
        ("", '""'),
        ("100% $HOME", '"100%% $$HOME"'),
        ('a"b\\c', '"a\\"b\\\\c"'),
        ("a\nExecStartPre=b", '"a\\x0aExecStartPre=b"'),
    ],
)
def test_a_word_of_a_unit_stays_one_word_on_one_line(word: str, written: str) -> None:
    assert quote_argument(word) == written


def test_the_address_of_a_socket_has_no_specifier() -> None:
    config = parse_config(changed(proxy={"host": "fe80::1%eth0", "tls_cert": "c", "tls_key": "k"}))
    assert "ListenStream=[fe80::1%%eth0]:6432\n" in str(proxy_socket_unit(config))


def test_logrotate_is_told_of_one_file_whatever_its_name() -> None:
    config = parse_config(changed(paths={"state_dir": "/srv/my {logs}*"}))
    assert '\n"/srv/my {logs}[*]/postgres.log" {\n' in render_logrotate_config(config, "ams")


def test_a_name_is_shown_as_it_is_written_also_in_an_error(tmp_path: Path) -> None:
    document = tomlkit.parse(GOOD).unwrap()
    document["zap\x1b[2J"] = {}
    with pytest.raises(ConfigInvalid) as caught:
        parse_config(tomlkit.dumps(document))
    assert all(each.isprintable() for each in caught.value.problems)
    assert shlex.split(caught.value.hint_text)[-1] == "flightmode.toml"


def test_a_path_in_a_hint_is_one_word_of_a_command(tmp_path: Path) -> None:
    """People paste hints into a shell, often root's."""
    key = tmp_path / "my data; reboot"
    key.touch(mode=0o644)
    with pytest.raises(FileUnsafe) as caught:
        read_private_text(key)
    assert shlex.split(caught.value.hint_text) == ["chmod", "600", str(key)]
