"""Names what a project declares for its build, and a build from source leaves out.

Nothing of it runs unasked: such steps expect root, a container or another platform.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

from flightmode.errors import ProjectUnfit
from flightmode.parts.app.project.draft.choose_dockerfile import is_other_service, list_dockerfiles, read_image
from flightmode.parts.app.project.draft.frontend import list_unbuilt_scripts
from flightmode.parts.app.project.draft.platform_files import parse_document
from flightmode.parts.app.project.rules.build_failures import BUILD_TOOLS
from flightmode.parts.app.project.rules.committed_files import ProjectFiles, find_nested_table
from flightmode.parts.app.project.rules.dockerfile import Stage, split_words

_UNKNOWN_STEPS: Final = "everything, because the file can't be read"
_MOST_NAMED: Final = 4
_LONGEST_STEP: Final = 60
_COMMAND: Final = re.compile(r"""(?:'[^']*'|"[^"]*"|\$\([^)]*\)|[<>]&|&>|[^;&|\n])+""")
_PREFIX: Final = re.compile(
    r"""[\s({]*(?:(?:\w+=(?:'[^']*'|"[^"]*"|\S*)|sudo|exec|env|then|else|do|(?:poetry|pipenv|pdm|uv) run(?: --\S+)*)"""
    r"(?:\s+|$))*(?:/\S*/bin/|\S*venv/bin/)?"
)
_NOTHING_LOST: Final = re.compile(
    r"(python[\d.]* -m )?(pip[\dx.]*|uv|poetry|pipenv|pdm|venv|virtualenv|ensurepip|compileall)\b"
    r"|(apt|apt-get|apk|dnf|yum|microdnf|set|export|cd|echo|printf|true|exit|test|if|fi|for|done|source|rm|mkdir|touch"
    r"|chown|chgrp|chmod|useradd|adduser|groupadd|addgroup|usermod|groupmod|ls|find|xargs|python[\d.]* -)( |$)"
    r"|[.:\[})]( |$)|#|sed .*\\r|dos2unix |(curl|wget) .*(astral\.sh|poetry)|(ba)?sh$"
)
"""Installs Python packages, or prepares a container."""
_INSTALLS: Final = re.compile(r"(?:apt|apt-get|apk|dnf|yum|microdnf) (?:.* )?(?:install|add) (.*)")
_NOT_MISSED: Final = re.compile(
    r"build-(essential|base)|gcc|g\+\+|make|pkg-?conf(ig)?|(libc6?|musl|libffi|libssl|openssl|zlib1?g?)-dev|linux-headers"
    r"|python[\d.]*(-dev|-pip|-venv)?|libpq(5|-dev)?|postgresql[\d-]*(client|dev|libs)[\d-]*|ca-certificates|tzdata"
    r"|bash|curl|wget|git|gnupg2?|netcat[\w-]*|wait-for-it|tini|dumb-init|gosu|su-exec|sudo|vim|nano|less|procps"
)
"""Compiles Python packages, reaches PostgreSQL, or only serves a container."""
_NODE: Final = re.compile(r"\b(p?npm|npx|yarn|bun|corepack|node(js)?)(\b|_)")
_PLAIN_IMAGE: Final = re.compile(r"(^|/)(python|debian|ubuntu|alpine|scratch|uv)([:@]|$)|\$")
_PLAIN_BUILDPACK: Final = re.compile(r"python|poetry|\bapt\b|pgbouncer|^\.\.\.$")
_MANAGE: Final = re.compile(r"(?:manage\.py|django-admin) (\w+)")


@dataclass(frozen=True, slots=True)
class SourceBuild:
    """What flightmode.toml does for a build from source."""

    commands: str
    """`app.build` and `app.migrate`."""
    packages: Sequence[str]
    has_frontend: bool


def describe_unused_hooks(project: ProjectFiles, *commands: str) -> Iterator[str]:
    """Yield a warning for each of Heroku's build hooks that none of the commands names.

    They don't run by default, because many migrate the database, and all machines build at the same time.
    """
    for hook in ("bin/pre_compile", "bin/post_compile"):
        if project.has_file(hook) and not any(hook in command for command in commands):
            yield (
                f"{hook} does not run here. Add `bash {hook}` to `app.build`, or to `app.migrate` if it only "
                f"changes the database. If you don't need it, end `app.build` with `# {hook}`."
            )


def describe_ignored_steps(project: ProjectFiles, build: SourceBuild) -> list[str]:
    """Return one warning that names each file with its ignored steps, or nothing."""
    declared = {**_read_dockerfile(project, build), **_read_platform_files(project, build)}
    for path, script in list_unbuilt_scripts(project):
        declared[path] = [] if _builds_frontend(build) else [f"the script `{script}`" if script else _UNKNOWN_STEPS]
    ignored = {
        path: list(dict.fromkeys(steps))
        for path, steps in declared.items()
        if steps and not re.search(rf"#.*(?<![\w/.]){re.escape(path)}", build.commands)
    }
    if not ignored:
        return []
    lines = ["A build from source leaves out what these files declare:"]
    for path, steps in ignored.items():
        more = f", and {len(steps) - _MOST_NAMED} more" if steps[_MOST_NAMED:] else ""
        lines.append(f"  {path}: {', '.join(steps[:_MOST_NAMED])}{more}")
    lines.append(
        "To get all of it, deploy an image: name a Dockerfile for production as `dockerfile` in [app.image]. Or add "
        "it to `app.packages`, `app.build` or [app.frontend]. "
        f"If you don't need it, end `app.build` with `# {' '.join(ignored)}`."
    )
    return ["\n".join(lines)]


def _builds_frontend(build: SourceBuild) -> bool:
    return build.has_frontend or bool(_NODE.search(build.commands))


def _read_dockerfile(project: ProjectFiles, build: SourceBuild) -> dict[str, list[str]]:
    """A Dockerfile for development counts too, because it tells which programs the code calls."""
    for declared in list_dockerfiles(project):
        try:
            stage = read_image(project, declared).stage
        except ProjectUnfit:
            return {declared.dockerfile: [_UNKNOWN_STEPS]}
        if not is_other_service(declared, stage):
            stages = stage.list_needed_stages()
            return {declared.dockerfile: [step for needed in stages for step in _read_stage(project, needed, build)]}
    return {}


def _read_stage(project: ProjectFiles, stage: Stage, build: SourceBuild) -> Iterator[str]:
    if _NODE.search(stage.base) and _builds_frontend(build):
        return
    images = (stage.base, *(copy.origin for copy in stage.copies if isinstance(copy.origin, str)))
    yield from (f"the image {image}" for image in images if image and not _PLAIN_IMAGE.search(image))
    yield from (f"the download {copy.source}" for copy in stage.copies if "://" in copy.source)
    for run in stage.runs:
        yield from _read_commands(project, run, build)


def _read_commands(project: ProjectFiles, text: str, build: SourceBuild, *, follows: bool = True) -> Iterator[str]:
    """Yield the commands that matter and that flightmode.toml lacks.  A script of the project stands for its lines."""
    for piece in _COMMAND.findall(re.sub(r"(?m)^\s*#.*|\\\n", " ", text)):
        command = " ".join(_PREFIX.sub("", piece, count=1).split())
        script = re.sub(r"^((ba)?sh )?(\./)?", "", command)
        manage = _MANAGE.search(command)
        is_covered = re.search(rf"(?<![\w-]){re.escape(manage[1] if manage else script)}(?![\w-])", build.commands)
        if installed := _INSTALLS.match(command):
            yield from _read_packages(split_words(re.sub(r"(--virtual|-t) \S+", "", installed[1])), build)
        elif not command or is_covered or _NOTHING_LOST.match(command):
            continue
        elif follows and script.endswith(".sh") and project.has_file(script):
            lines = project.files[project.path_from_root(script)].decode("utf-8-sig", errors="replace")
            yield from _read_commands(project, lines, build, follows=False)
        elif not (_NODE.search(command) and _builds_frontend(build)):
            yield f"`{command[:_LONGEST_STEP]}{'…' if command[_LONGEST_STEP:] else ''}`"


def _read_packages(words: Sequence[str], build: SourceBuild) -> Iterator[str]:
    for word in words:
        name = word.partition("=")[0]
        is_there = name in (*build.packages, *BUILD_TOOLS) or _NOT_MISSED.fullmatch(name)
        if re.match(r"[a-zA-Z]", name) and not is_there and not (_NODE.match(name) and _builds_frontend(build)):
            yield f"the package {name}"


def _read_platform_files(project: ProjectFiles, build: SourceBuild) -> dict[str, list[str]]:
    declared: dict[str, list[str]] = {}
    for path in project.list_paths():
        if path in ("Aptfile", "apt.txt", ".buildpacks"):
            text = project.files[project.path_from_root(path)].decode("utf-8-sig", errors="replace")
            words = re.sub(r"(?m)(^|\s)#.*", " ", text).split()
            declared[path] = list((_read_buildpacks if path == ".buildpacks" else _read_packages)(words, build))
        elif re.fullmatch(
            r"(app|railway|railpack|nixpacks|fly|project)\.(json|toml)|(heroku|render|\.do/.*)\.ya?ml", path
        ):
            try:
                declared[path] = list(_search_document(project, parse_document(project, path), build, set()))
            except ProjectUnfit:
                declared[path] = [_UNKNOWN_STEPS]
    return declared


def _read_buildpacks(names: Sequence[str], build: SourceBuild) -> Iterator[str]:
    for name in names:
        if not _PLAIN_BUILDPACK.search(name) and not (_NODE.search(name) and _builds_frontend(build)):
            yield f"the buildpack {name}"


def _search_document(project: ProjectFiles, node: Any, build: SourceBuild, seen: set[int]) -> Iterator[str]:
    """The platforms nest these keys differently, but name them alike."""
    if not isinstance(node, dict | list) or id(node) in seen:
        return
    seen.add(id(node))
    for key, value in node.items() if isinstance(node, dict) else enumerate(node):
        items = value if isinstance(value, list) else [value]
        texts = [item for item in items if isinstance(item, str)]
        if key in ("buildCommand", "build_command", "cmds"):
            yield from _read_commands(project, "\n".join(texts), build)
        elif key in ("aptPkgs", "nixPkgs", "nixLibs", "aptPackages", "buildAptPackages", "packages"):
            yield from _read_packages(texts, build)
        elif key in ("buildpacks", "providers"):
            tables = map(find_nested_table, items)
            texts += (str(table[name]) for table in tables for name in ("url", "uri", "id") if name in table)
            yield from _read_buildpacks(texts, build)
        elif key != "environments":
            yield from _search_document(project, value, build, seen)
