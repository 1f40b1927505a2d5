"""Every secret is in `provision/credentials/secret_catalog.py`, and only its holders get it."""

import re
from collections.abc import Iterator, Mapping
from fnmatch import fnmatchcase
from importlib import import_module
from operator import attrgetter
from pathlib import Path

import pytest

from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.provision.credentials.secret_catalog import ALL_SECRETS, NOT_SECRET, SecretHolder, find_secret
from flightmode.provision.desired.desired_state import HostRole
from tests.house import secrets_table
from tests.house.shape_setup import ROOT
from tests.unit.operations.credentials.full_directory import list_hosts, make_full_directory

_NAME = r"""((?:[a-z_]+\.)?[A-Z][A-Z_]+\b|"[\w.-]+")"""
_USES = re.compile(r"""(?:secrets(?:_dir|")? / |read_secret\([^,()]+, |make_secrets\([^,()]+, \(|secrets/\{)""" + _NAME)
"""The ways in which the code names a file of secrets/."""


def list_used_names() -> Iterator[tuple[str, str]]:
    for path in (ROOT / "flightmode").rglob("*.py"):
        module, text = ".".join(path.relative_to(ROOT).with_suffix("").parts), path.read_text()
        for used in _USES.findall(text):
            if used.startswith('"'):
                yield module, used.strip('"')
                continue
            # A function may import the name for itself.
            inner = re.search(rf"(?m)^ +from (\S+) import .*\b{used}\b", text)
            value = attrgetter(used)(import_module(inner[1] if inner else module))
            for name in value.values() if isinstance(value, Mapping) else (value,):
                yield module, str(name)


def is_listed(name: str) -> bool:
    return name in NOT_SECRET or find_secret(name) is not None


def test_every_secret_that_the_code_names_is_listed() -> None:
    used = set(list_used_names())
    assert {"backup-passphrase", "dns", "heartbeat-url", "cache"} <= {name for _, name in used}
    assert [each for each in used if not is_listed(each[1])] == []


@pytest.fixture(scope="module")
def toml(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return make_full_directory(tmp_path_factory.mktemp("secrets") / "cluster")


def test_every_private_file_of_a_directory_is_listed(toml: Path) -> None:
    home, patterns = toml.parent, [x for each in ALL_SECRETS for x in each.paths]
    listed = {path for pattern in patterns for path in home.glob(pattern)}
    files = [path for path in home.rglob("*") if path.is_file()]
    assert [x for x in files if b"PRIVATE KEY" in x.read_bytes() and x not in listed] == []
    assert [x for x in files if x.parent.name == "secrets" and not is_listed(x.name)] == []


def test_a_machine_gets_only_the_secrets_that_it_holds(toml: Path) -> None:
    holders = {HostRole.DATABASE: SecretHolder.DATABASE, HostRole.WITNESS: SecretHolder.WITNESS}
    values = {x.name: x.read_bytes().strip() for x in (toml.parent / "secrets").iterdir()}
    for host in list_hosts(load_cluster_dir(toml)):
        mine = {holders.get(host.role, SecretHolder.APPLICATION)}
        mine |= {SecretHolder.ENTRY} if host.has_entry else set()
        mine |= {SecretHolder.APPLICATION} if host.app_files else set()
        content = b"\n".join(file.content for file in (*host.files, *host.app_files))
        names = {name for name, value in values.items() if value and value in content}
        names |= {Path(x.path).name for x in host.files if fnmatchcase(x.path, "*/secrets/*")}
        assert names
        for name in names.difference(NOT_SECRET):
            secret = find_secret(name)
            assert secret is not None, f"{host.name} gets {name}"
            assert mine.intersection(secret.holders), f"{host.name} gets {name}"


def test_the_table_of_the_security_page_is_fresh() -> None:
    assert secrets_table.PAGE.read_text() == secrets_table.fill_page(), "run: python -m tests.house.reference"
