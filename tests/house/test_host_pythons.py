"""Which Python runs our code on a host."""

import ast
import io
import re
import tomllib
import zipfile
from collections.abc import Iterator
from pathlib import Path

from flightmode.model.hosts.host_process_releases import CURRENT
from flightmode.provision.packages.proxy_library_steps import pack_builder
from flightmode.provision.packages.supported_distros import SYSTEMS
from tests.house.rendered_scripts import render_scripts

ROOT = Path(__file__).parents[2]
SOURCES = {path: path.read_text() for path in (ROOT / "flightmode").rglob("*") if path.suffix in (".py", ".sh")}
OLDEST = min((system.python for system in SYSTEMS.values()), key=lambda version: int(version.partition(".")[2]))


def list_sent_modules() -> Iterator[str]:
    """Yield the path of each module whose source is sent to a host, which may have no release or an older one."""
    with zipfile.ZipFile(io.BytesIO(pack_builder())) as builder:
        yield from (name for name in builder.namelist() if name.endswith(".py") and "__" not in name)
    for path, text in SOURCES.items():
        if path.suffix == ".py" and re.search(r"getsource\(|module_source_argv\(", text):
            yield from _list_modules_used_as_values(ast.parse(text))


def _list_modules_used_as_values(tree: ast.Module) -> Iterator[str]:
    nodes = list(ast.walk(tree))
    owners = {node.value for node in nodes if isinstance(node, ast.Attribute)}
    values = {node.id for node in nodes if isinstance(node, ast.Name) and node not in owners}
    for node in nodes:
        if isinstance(node, ast.ImportFrom):
            for alias in node.names:
                path = f"{node.module}.{alias.name}".replace(".", "/") + ".py"
                if (alias.asname or alias.name) in values and ROOT / path in SOURCES:
                    yield path


def list_files_with_target(target: str) -> Iterator[str]:
    targets = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["ruff"]["per-file-target-version"]
    for pattern in targets:
        if targets[pattern] == target and pattern.startswith("flightmode/"):
            before, choices, after = re.split("[{}]", pattern) if "{" in pattern else (pattern, "", "")
            yield from (f"{before}{choice}{after}" for choice in choices.split(","))


def test_ruff_holds_the_sent_modules_and_no_others_to_the_oldest_distribution_s_python() -> None:
    """Nothing else guards them.  On 3.14 even an annotation that names a later class raises no error."""
    assert set(list_files_with_target(f"py{OLDEST.replace('.', '')}")) == set(list_sent_modules())


def test_no_code_that_keeps_data_or_keys_takes_an_error_for_a_missing_file() -> None:
    """`Path.exists` does since Python 3.14.  Use `path_exists`, which a module that is sent alone can't import."""
    packages = (
        "agent",
        "backups",
        "daemon",
        "pki",
        "postgres",
        "store",
        "parts/app/workers",
        "parts/cache",
        "parts/undo",
    )
    prefixes = tuple(f"flightmode/{package}/" for package in packages)
    callers = {str(path.relative_to(ROOT)) for path, text in SOURCES.items() if ".exists()" in text}
    assert {name for name in callers if name.startswith(prefixes)} <= set(list_sent_modules())


def test_no_python_starts_through_the_link_to_the_current_release() -> None:
    """It would keep the link in `sys.path`, and import from another release after an upgrade.  Use `RELEASE_PYTHON`."""
    through_link = re.compile(r"(current|CURRENT\}|@current@)/bin/python")
    assert [str(path) for path, text in SOURCES.items() if through_link.search(text)] == []
    assert [script for script in render_scripts() if f"{CURRENT}/bin/python" in script] == []
