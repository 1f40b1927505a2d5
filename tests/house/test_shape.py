"""The shape of the code: sizes, names, and no dead modules."""

import ast
import re
from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path

import grimp
import pytest

from flightmode.cli.verbs import VERBS
from flightmode.parts import PARTS
from tests.house.shape_setup import ROOT, tracked

ENTRY_POINTS = (
    "flightmode.daemon.import_worker",
    "flightmode.daemon.passphrase_worker",
    "flightmode.parts.entry.certificates.acme.client",
    "flightmode.cli.main",
    "flightmode.daemon.api",
    "flightmode.daemon.entry",
    "flightmode.daemon.fault_runner",
    "flightmode.daemon.release_runner",
    "flightmode.daemon.release_conductor",
    "flightmode.daemon.dns_read",
    "flightmode.daemon.jobs",
    "flightmode.daemon.major_trial",
    "flightmode.postgres.proxy_library.install",
    "flightmode.parts.entry.floating.hetzner",
    "flightmode.parts.entry.floating.digitalocean",
    "flightmode.daemon.cache",
    "flightmode.daemon.cache_evictor",
    "flightmode.daemon.etcd_guard",
    "flightmode.daemon.stall_guard",
    "flightmode.daemon.withdraw",
    "flightmode.daemon.agent",
    "flightmode.daemon.proxy",
    "flightmode.daemon.staging_cache",
    "flightmode.daemon.migration_guard",
    "flightmode.daemon.staging_job",
    "flightmode.daemon.staging_runner",
    "flightmode.daemon.trial_start",
    "flightmode.demo.lab.sweep",
    "flightmode.parts.entry.dns.providers.lexicon_child",
    "flightmode.alerts.channels.apprise_child",
    "flightmode.process.send_files",
)
FUNCTION_LINES = 60
FILE_LINES = 800
# A Rust file holds its unit tests.
RUST_LINES = 600
# Test files may be longer, so that one component and all its faults fit into one file.
TEST_LINES = 600
VAGUE_NAMES = {"utils", "util", "common", "helpers", "helper", "types", "misc"}
# Spelled so that this file does not find itself.
LEFTOVER_WORDS = ("TO" + "DO", "FIX" + "ME", "X" + "XX", "HA" + "CK")
LEFTOVERS = re.compile(rf"\b({'|'.join(LEFTOVER_WORDS)})\b")


SOURCES = tracked("*.py")


def statements(node: ast.AST) -> Iterator[ast.AST]:
    """Yield all nested statements.  It is much faster than `ast.walk`, which enters expressions."""
    for part in ("body", "orelse", "finalbody", "handlers", "cases"):
        for each in getattr(node, part, ()):
            yield each
            yield from statements(each)


@cache
def outline(path: Path) -> tuple[list[tuple[str, int, int]], list[int]]:
    """Return each function's name, line and length, and the lines of texts that stand alone."""
    functions, texts = [], []
    for node in statements(ast.parse(path.read_text())):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            functions.append((node.name, node.lineno, (node.end_lineno or 0) - node.lineno + 1))
        elif isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant | ast.JoinedStr | ast.TemplateStr):
            texts.append(node.lineno)
    return functions, texts


@pytest.mark.slow
def test_no_function_is_longer_than_a_screen() -> None:
    long = [
        f"{path.relative_to(ROOT)}:{line} {name} has {lines} lines"
        for path in SOURCES
        for name, line, lines in outline(path)[0]
        if lines > FUNCTION_LINES
    ]
    assert long == []


def limit_of(path: Path) -> int:
    return TEST_LINES if path.is_relative_to(ROOT / "tests") else FILE_LINES


def test_no_file_is_longer_than_a_sitting() -> None:
    long = [
        f"{path.relative_to(ROOT)} has {lines} lines"
        for path in [*SOURCES, *tracked("dev")]
        if (lines := len(path.read_text().splitlines())) > limit_of(path)
    ]
    assert long == []


def test_the_library_that_runs_inside_postgres_stays_small() -> None:
    sources = tracked("flightmode/postgres/proxy_library/*.[ch]")
    assert 0 < sum(len(path.read_text().splitlines()) for path in sources) < 1997


def test_rust_files_with_the_tests_inside_them_are_rarely_long() -> None:
    lengths = [len(path.read_text().splitlines()) for path in tracked("*.rs")]
    assert max(lengths) <= RUST_LINES
    assert sum(length > FILE_LINES for length in lengths) <= len(lengths) // 6


@pytest.mark.parametrize("sources", sorted(ROOT.glob("rust/*/src")), ids=lambda path: path.parent.name)
def test_rust_modules_need_only_what_is_below_them(sources: Path) -> None:
    """A module is a file plus its folder.  The files of one module may use each other."""
    needs: dict[str, set[str]] = defaultdict(set)
    for path in sources.rglob("*.rs"):
        module = path.relative_to(sources).parts[0].removesuffix(".rs")
        code = re.sub(r"//.*", "", path.read_text())
        needs[module] |= set(re.findall(r"\bcrate::(\w+)", code)) - {module}
    entries = {"lib", "main"}
    # This raises CycleError, which names the cycle, if there is one.
    TopologicalSorter({name: below for name, below in needs.items() if name not in entries}).prepare()


def test_the_files_of_the_relays_replay_need_only_what_is_below_them() -> None:
    """They use neither each other in a circle, nor what their parent `replay.rs` defines."""
    paths = tracked("rust/proxy/src/relay/replay/*.rs")
    needs = {}
    for path in paths:
        code = re.sub(r"//.*", "", path.read_text())
        code = code.replace("flightmode_pooler::replay::", "")
        needs[path.stem] = set(re.findall(r"\b(?:super|replay)::(\w+|\W)", code))
    assert needs
    assert set().union(*needs.values()) <= needs.keys()
    TopologicalSorter(needs).prepare()


def test_no_package_or_module_has_a_name_without_a_meaning() -> None:
    named = [path for path in tracked("flightmode") if VAGUE_NAMES & set(path.with_suffix("").parts)]
    assert named == []


@pytest.mark.slow
def test_no_text_is_cut_off_by_missing_parentheses() -> None:
    """The text's second line would be a statement of its own, which ruff takes for a docstring."""
    stray = []
    for path in SOURCES:
        lines = path.read_text().splitlines()
        found = (each for each in outline(path)[1] if re.match(r'\s*[ft]?"(?!"")', lines[each - 1]))
        stray += [f"{path}:{each}" for each in found]
    assert stray == []


def test_nothing_is_put_off_in_a_comment() -> None:
    put_off = [
        f"{path.relative_to(ROOT)}:{number}: {line.strip()}"
        for path in [*SOURCES, *tracked("*.rs", "*.md", "*.toml", "dev", ".ci/*")]
        for text in [path.read_text()]
        if any(word in text for word in LEFTOVER_WORDS)
        for number, line in enumerate(text.splitlines(), 1)
        if LEFTOVERS.search(line)
    ]
    assert put_off == []


def with_packages(modules: set[str]) -> set[str]:
    """The modules, and the packages that importing them runs."""
    parts = [module.split(".") for module in modules]
    return {".".join(names[:end]) for names in parts for end in range(1, len(names) + 1)}


@pytest.mark.slow
def test_every_module_of_the_wheel_is_reached_from_an_entry_point() -> None:
    """Code that only tests use belongs in simulator/, chaos/ or tests/, which users don't get."""
    graph = grimp.build_graph("flightmode", cache_dir=None)
    entries = {module for module in graph.modules if module.endswith(".__main__")} | set(ENTRY_POINTS)
    entries |= {verb.module for verb in VERBS.values()}
    # `flightmode.hooks` imports these by name.
    entries |= {module for module in graph.modules if re.fullmatch(r"flightmode\.parts\.\w+\.hooks\.\w+", module)}
    assert entries <= graph.modules, "an entry point is missing"
    reached = with_packages(entries)
    fresh = reached
    while fresh:
        found = {one for module in fresh for one in graph.find_modules_directly_imported_by(module)}
        fresh = with_packages(found) - reached
        reached |= fresh
    assert sorted(graph.modules - reached) == []


LINK = re.compile(r"\[[^\]]*\]\((?!https?:|#)([^)#]+)[^)]*\)")


@pytest.mark.parametrize("page", tracked("*.md"), ids=lambda path: str(path.relative_to(ROOT)))
def test_a_page_links_only_to_what_exists(page: Path) -> None:
    missing = [link for link in LINK.findall(page.read_text()) if not (page.parent / link).exists()]
    assert missing == []


def test_the_readme_names_only_verbs_that_exist() -> None:
    named = set(re.findall(r"\./dev ([a-z-]+)", (ROOT / "README.md").read_text()))
    verbs = set(re.findall(r"^verb_([a-z-]+)\(\)", (ROOT / "dev").read_text(), re.MULTILINE))
    assert named
    assert named <= verbs


def test_each_module_of_hooks_is_one_that_the_core_loads() -> None:
    """The loader skips a part that is not listed, and a module whose name is misspelt."""
    core = [path for path in tracked("flightmode/*.py") if "parts" not in path.relative_to(ROOT).parts]
    places = {place for path in core for place in re.findall(r'PLACE: ClassVar\[str\] = "(\w+)"', path.read_text())}
    found = [(path.parts[-3], path.stem) for path in tracked("flightmode/parts/*/hooks/*.py")]
    assert {part for part, _ in found} == set(PARTS)
    assert {place for _, place in found} == {"__init__", *places}


def test_the_reference_knows_the_routes_of_each_part() -> None:
    known = (ROOT / "tests/unit/api/apps.py").read_text()
    with_routes = [
        path.parts[-3]
        for path in tracked("flightmode/parts/*/hooks/api.py")
        if "routes" in path.read_text().replace("api.routes.context", "")
    ]
    assert with_routes
    assert [part for part in with_routes if f"parts.{part}.hooks.api" not in known] == []


def test_no_file_imports_from_a_test_file() -> None:
    """What tests share is in a module of its own, so that a test file can change or go."""
    imports = re.compile(r"^\s*(?:from|import) tests\b.*\btest_\w+", re.MULTILINE)
    assert [f"{path}: {line}" for path in SOURCES for line in imports.findall(path.read_text())] == []
