"""`./dev bench` installs the programs that a benchmark runs, so that it works on a fresh machine."""

import re
import subprocess
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]


@cache
def list_imported_files(path: Path) -> list[Path]:
    imports = re.findall(r"^from ((?:bench|chaos|tests)[\w.]*) import (\w*)", path.read_text(), re.MULTILINE)
    modules = [module for source, name in imports for module in (source, f"{source}.{name}")]
    files = (ROOT / f"{module.replace('.', '/')}.py" for module in modules)
    return [file for file in files if file.exists()]


def uses_file(path: Path, wanted: Path) -> bool:
    return path == wanted or any(uses_file(imported, wanted) for imported in list_imported_files(path))


def list_installations(*arguments: str) -> list[str]:
    """Return what `./dev bench` would install for root."""
    script = (ROOT / "requirements" / "needs.sh").read_text().replace("$EUID", "0")
    script += re.findall(r"^verb_bench\(\) {.*?^}$", (ROOT / "dev").read_text(), re.MULTILINE | re.DOTALL)[0]
    script += """
ROOT=.
need() { echo "$@"; }
need_conda() { echo "$@"; }
need_all() { :; }
need_image() { :; }
need_node_driver() { echo node-pg; }
need_overload_servers() { echo fastapi; }
with_the_tree() { :; }
as_tester() { :; }
verb_bench "$@"
"""
    return subprocess.check_output(["bash", "-euc", script, "dev", *arguments], cwd=ROOT, text=True).split()


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("starter", "program"),
    [
        ("chaos/storage.py", "seaweedfs=4.18"),
        ("chaos/ntfy_server.py", "ntfy=2.21.0"),
        ("tests/browser.py", "browser"),
        ("tests/hosts/machines.py", "hosts"),
        ("bench/databases/major_upgrade.py", "postgresql=18"),
        ("bench/web/overload_servers.py", "node"),
        ("bench/web/overload_servers.py", "fastapi"),
        ("bench/web/overload_cluster.py", "node-pg"),
    ],
)
def test_a_bench_gets_the_program_that_one_of_its_modules_starts(starter: str, program: str) -> None:
    benches = (path for path in ROOT.glob("bench/*/*.py") if f"./dev bench {path.stem}" in path.read_text())
    names = [path.stem for path in benches if uses_file(path, ROOT / starter)]
    assert names
    assert [name for name in names if program not in list_installations(name)] == []


def test_another_postgresql_is_installed_only_if_an_option_asks_for_it() -> None:
    assert list_installations("sequences", "--postgres", "15") == []
    assert list_installations("sequences", "--postgres", "18") == ["postgresql=18"]
    assert list_installations("replay", "--postgres=17") == ["postgresql=17"]
