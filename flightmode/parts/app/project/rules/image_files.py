"""Follows a Dockerfile's COPY lines, to tell where the project's files lie in the image."""

import posixpath
import re
from collections.abc import Iterator, Mapping

from flightmode.parts.app.project.rules.committed_files import ProjectFiles
from flightmode.parts.app.project.rules.dockerfile import Copy, Stage


def trace_image_files(project: ProjectFiles, dockerfile: str, stage: Stage) -> ProjectFiles:
    """Return the committed files that reach the image, as seen from its WORKDIR.  Raises ProjectUnfit."""
    context = _read_context(project, dockerfile)
    traced: dict[int, dict[str, bytes]] = {}

    def trace(current: Stage) -> dict[str, bytes]:
        if id(current) not in traced:
            files: dict[str, bytes] = {}
            for copy in current.copies:
                if isinstance(copy.origin, Stage):
                    files.update(_apply_copy(copy, trace(copy.origin)))
                elif not copy.origin:
                    files.update(_apply_copy(copy, context))
            traced[id(current)] = files
        return traced[id(current)]

    return ProjectFiles(trace(stage), stage.workdir.strip("/") or ".")


def find_missing_source(project: ProjectFiles, stage: Stage) -> str:
    """Return a path that the build copies and the project's directory lacks, or an empty text."""
    paths = project.list_paths()
    for needed in stage.list_needed_stages():
        for copy in needed.copies:
            source = _normalize(copy.source)
            if copy.origin or not source or re.search(r"[*?\[$:]|^\.git(/|$)", source):
                continue
            if not any(f"{path}/".startswith(f"{source}/") for path in paths):
                return copy.source
    return ""


def _read_context(project: ProjectFiles, dockerfile: str) -> dict[str, bytes]:
    """Return the files that .dockerignore leaves.  The last line that matches a file decides."""
    text = project.read_text(f"{dockerfile}.dockerignore") or project.read_text(".dockerignore")
    lines = [line.strip() for line in text.split("\n") if line.strip() and not line.startswith("#")]
    rules = [(_compile_pattern(line.removeprefix("!")), line.startswith("!")) for line in reversed(lines)]
    return {
        path: project.files[project.path_from_root(path)]
        for path in project.list_paths()
        if next((is_kept for pattern, is_kept in rules if pattern.match(path)), True)
    }


def _apply_copy(copy: Copy, files: Mapping[str, bytes]) -> Iterator[tuple[str, bytes]]:
    """Yield each copied file with its new path.  Docker copies what a directory holds, and not the directory."""
    pattern = _compile_pattern(copy.source)
    for path, content in files.items():
        if not (matched := pattern.match(path)):
            continue
        below = path[matched.end() :]
        if not below and copy.destination.endswith("/"):
            below = posixpath.basename(path)
        yield _normalize(f"{copy.destination}/{below}"), content


def _compile_pattern(glob: str) -> re.Pattern[str]:
    """The result matches a path, or the start of one that lies in a matching directory."""
    if not (glob := _normalize(glob)):
        return re.compile("")
    wildcards = {"**/": "(?:.*/)?", "**": ".*", "*": "[^/]*", "?": "[^/]"}
    pieces = re.findall(r"\*\*/?|\[\w+\]|.", re.sub(r"\*{3,}", "**", glob))
    expressions = (wildcards.get(piece) or (piece if len(piece) > 2 else re.escape(piece)) for piece in pieces)
    return re.compile("".join(expressions) + "(?:/|$)")


def _normalize(path: str) -> str:
    return posixpath.normpath(f"/{path}").lstrip("/")
