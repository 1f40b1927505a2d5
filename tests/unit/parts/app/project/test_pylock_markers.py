"""Tests which packages of a pylock.toml count as installed."""

import pytest

from flightmode.parts.app.project.rules.choose_dependency_file import list_packages
from tests.unit.parts.app.project.samples import make_project


@pytest.mark.parametrize(
    ("marker", "is_installed"),
    [
        ("'dev' in dependency_groups", False),
        ("'default' in dependency_groups", True),
        ("'dev' in dependency_groups or 'default' in dependency_groups", True),
        ("'test' in extras", False),
        ("sys_platform == 'darwin' or os_name == 'nt'", False),
        ("platform_system == 'Linux' and platform_machine == 'aarch64'", True),
        ("python_full_version < '3.11' and 'default' in dependency_groups", True),
        ("python_version >= '3.14' and 'dev' in dependency_groups", False),
    ],
)
def test_a_marker_decides_whether_production_gets_a_package(marker: str, is_installed: bool) -> None:
    lock = f'default-groups = ["default"]\n[[packages]]\nname = "flask"\n[[packages]]\nname = "rq"\nmarker = "{marker}"'
    assert list_packages(make_project({"pylock.toml": lock})) == ({"flask", "rq"} if is_installed else {"flask"})
