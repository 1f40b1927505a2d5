"""The lock of what hosts get has the tested versions, for every supported host."""

import re
from itertools import product

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from flightmode.provision.release.binaries_and_platforms import KINDS
from flightmode.provision.release.package_lock import LOCK, PYTHON, read_own_lock
from requirements.write_lock import CONSTRAINTS, INSTALLERS, ROOT, can_use, list_requirements, resolve_pythons

PACKAGES = (*read_own_lock().dependencies, *read_own_lock().tools)
REMEDY = "run ./dev lock"


def test_each_locked_version_is_the_one_that_the_tests_run_with() -> None:
    lines = re.findall(r"(?m)^(\S+)==(\S+)$", CONSTRAINTS.read_text())
    pins = {(canonicalize_name(name), version) for name, version in lines}
    assert {(each.name, each.version) for each in PACKAGES} <= pins, REMEDY


def test_the_hosts_python_is_the_newest_that_the_locked_uv_knows() -> None:
    assert read_own_lock().pythons == tuple(resolve_pythons()), REMEDY
    assert (ROOT / ".python-version").read_text().strip() == PYTHON


def test_the_lock_has_each_requirement() -> None:
    versions = {each.name: each.version for each in PACKAGES}
    for each in map(Requirement, [*list_requirements(), "psycopg-binary", "uv"]):
        assert versions[canonicalize_name(each.name)] in each.specifier, REMEDY


def test_each_supported_host_has_a_wheel_of_each_package_that_it_needs() -> None:
    lacking = [
        (each.name, kind)
        for kind in KINDS
        for each in PACKAGES
        if each.is_needed_on(kind) and not any(can_use(kind, PYTHON, name) for name in each.wheels)
    ]
    assert lacking == []


@pytest.mark.slow
def test_each_installer_is_locked_for_each_python_that_runs_it() -> None:
    for tool, (wanted, pythons) in INSTALLERS.items():
        for kind, python in product(KINDS, pythons):
            packages = [each for each in read_own_lock().installers[tool] if each.is_needed_on(kind, python)]
            (version,) = (each.version for each in packages if each.name == tool)
            assert version in Requirement(wanted).specifier, REMEDY
            assert [e.name for e in packages if not any(can_use(kind, python, n) for n in e.wheels)] == []


def test_the_lock_has_hashes_and_no_address() -> None:
    assert all(re.fullmatch("[0-9a-f]{64}", h) for each in PACKAGES for h in each.wheels.values())
    assert "://" not in (ROOT / "flightmode" / LOCK).read_text()
