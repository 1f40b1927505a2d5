"""Parses the project's Python files."""

import ast
import posixpath
import re
import warnings
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from flightmode.errors import ProjectUnfit
from flightmode.parts.app.project.rules.committed_files import ProjectFiles

_NOT_THE_APPLICATION: Final = re.compile(
    r"(^|/)(tests?|testing|docs?|examples?|versions|node_modules|site-packages|\.[^/]*)/"
    r"|(^|/)(tests?|conftest|setup|noxfile|test_[^/]*|[^/]*_tests?)\.py$|(^|/)\d[^/]*$"
)
_TOOLS: Final = re.compile(
    r"(^|/)(migrations?|alembic|scripts?|bin|tools|seeds?|fixtures|benchmarks?)/|(^|/)seeds?\.py$"
)
_MOST_REPAIRS: Final = 30


@dataclass(frozen=True)
class ProjectModule:
    """One Python file.  It is parsed when it is first needed."""

    path: str
    text: str

    @cached_property
    def tree(self) -> ast.Module:
        """Lines that this Python can't parse are left out: the project's Python may be newer."""
        lines = self.text.split("\n")
        with warnings.catch_warnings(action="ignore"):
            for _ in range(_MOST_REPAIRS):
                try:
                    return ast.parse("\n".join(lines))
                except SyntaxError as error:
                    at = min(error.lineno or 1, len(lines)) - 1
                    lines[at] = _stub_unparsable_line(lines[at])
                except RecursionError, MemoryError:
                    break
        return ast.Module([], [])

    @cached_property
    def parents(self) -> dict[ast.AST, ast.AST]:
        nodes = ast.walk(self.tree)
        return {child: parent for parent in nodes for child in ast.iter_child_nodes(parent)}

    def list_ancestors(self, node: ast.AST) -> list[ast.AST]:
        """Return the nodes around this one, the nearest first."""
        ancestors = []
        while node in self.parents:
            node = self.parents[node]
            ancestors.append(node)
        return ancestors

    def list_assignments(self) -> Iterator[tuple[str, ast.expr]]:
        """Yield the module's own variables with their values, also those under an `if`."""
        return _walk_assignments(self.tree)


def _stub_unparsable_line(line: str) -> str:
    indent = line[: len(line) - len(line.lstrip())]
    code = line.partition("#")[0].strip()
    if code in ("pass", "if _:"):
        return ""
    if code.endswith(":"):
        return indent + ("except _:" if code.startswith("except") else "if _:")
    return indent + ("_," if code.endswith(",") else "_ = (" if code.endswith("(") else "pass")


def _walk_assignments(node: ast.AST) -> Iterator[tuple[str, ast.expr]]:
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.Assign):
            yield from ((to.id, child.value) for to in child.targets if isinstance(to, ast.Name))
        elif isinstance(child, ast.AnnAssign) and child.value:
            yield dotted_name(child.target), child.value
        elif isinstance(child, ast.If | ast.Try | ast.ExceptHandler | ast.With):
            yield from _walk_assignments(child)


def read_modules(project: ProjectFiles) -> dict[str, ProjectModule]:
    """Return the application's modules by path, the shallowest first."""
    paths = (path for path in project.list_paths() if path.endswith(".py"))
    modules = {}
    for path in sorted(paths, key=lambda path: path.count("/")):
        if not _NOT_THE_APPLICATION.search(path):
            modules[path] = ProjectModule(path, _read_source(project, path))
    return modules


def _read_source(project: ProjectFiles, path: str) -> str:
    try:
        return project.read_text(path)
    except ProjectUnfit:
        # A Python file may declare an older encoding.  The names that matter here are ASCII.
        return project.files[project.path_from_root(path)].decode("latin-1").replace("\0", "")


def is_script_or_migration(module: ProjectModule) -> bool:
    """Whether this is a migration or a script.  It never serves the application."""
    is_alembic = re.search(r"(?m)^(from alembic import .*context|import alembic)", module.text)
    return bool(_TOOLS.search(module.path) or (is_alembic and module.path.endswith("env.py")))


def find_module(modules: dict[str, ProjectModule], name: str, root: str = "") -> ProjectModule | None:
    """Return the module of a dotted name.  `root` is the directory on Python's path."""
    stem = posixpath.join(root, *name.split("."))
    return modules.get(f"{stem}.py") or modules.get(f"{stem}/__init__.py")


def dotted_module_name(path: str, root: str = "") -> str:
    """Return a file's dotted name.  `root` is the directory on Python's path."""
    stem = path.removeprefix(f"{root}/").removesuffix(".py").removesuffix("/__init__")
    return stem.replace("/", ".")


def dotted_name(node: ast.AST | None) -> str:
    """Return a name like `os.environ.get`, or an empty text for another kind of expression."""
    if isinstance(node, ast.Attribute):
        return f"{dotted_name(node.value)}.{node.attr}"
    return node.id if isinstance(node, ast.Name) else ""


def read_constant(node: ast.AST | None) -> str | None:
    """Return a literal value as text, or None if the expression is not one."""
    return str(node.value) if isinstance(node, ast.Constant) and node.value is not None else None


def list_string_literals(node: ast.AST) -> list[str]:
    """Return the string literals in an expression."""
    constants = (inner.value for inner in ast.walk(node) if isinstance(inner, ast.Constant))
    return [value for value in constants if isinstance(value, str)]
