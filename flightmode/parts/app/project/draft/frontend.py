"""Finds a front end that npm or a similar tool builds, and whose output is not in git."""

import posixpath
import re
from collections.abc import Iterator
from typing import Final

from flightmode.errors import ProjectUnfit
from flightmode.parts.app.project.draft.description import ProjectDescription
from flightmode.parts.app.project.rules.committed_files import ProjectFiles, find_nested_table
from flightmode.shell_template import sh

_FOLDERS: Final = (".", "frontend", "client", "web", "ui", "../frontend", "../client", "../web")
_TOOLS: Final = {
    "bun.lock": "bun install --frozen-lockfile",
    "bun.lockb": "bun install --frozen-lockfile",
    "pnpm-lock.yaml": "pnpm install --frozen-lockfile",
    "yarn.lock": "yarn install --frozen-lockfile",
    "package-lock.json": "npm ci",
}
_BUILD_SCRIPT: Final = re.compile(r"build([:_-].+)?|.+[:-]build|heroku-postbuild")
_NOT_THE_SITE: Final = re.compile(r"(^|/)(node_modules|docs?|examples?|tests?|e2e|vendor|static|\.[^/]+)/")
_LOCAL_URL: Final = re.compile(
    r"""(?m)^((?:VITE|REACT_APP)_\w+)\s*=\s*["']?https?://(?:localhost|127\.0\.0\.1)[:\d]*([\w/]*)"""
)


def describe_frontend(project: ProjectFiles, draft: ProjectDescription) -> None:
    """Add [app.frontend], or say that the user must."""
    _describe_build_script(project, draft)
    if draft.frontend:
        draft.lacks_frontend = ""


def list_unbuilt_scripts(project: ProjectFiles) -> Iterator[tuple[str, str | None]]:
    """Yield each package.json with the name of its build script, unless git is known to have the output.

    The name is None if the file can't be read.
    """
    for path in project.list_paths():
        if posixpath.basename(path) != "package.json" or _NOT_THE_SITE.search(path):
            continue
        try:
            scripts = find_nested_table(project.read_json(path), "scripts")
        except ProjectUnfit:
            yield path, None
            continue
        if name := next(filter(_BUILD_SCRIPT.fullmatch, sorted(scripts)), ""):
            output = _find_output_folder(project, posixpath.dirname(path) or ".", str(scripts[name]))
            if not (output and has_files(project, output)):
                yield path, name


def note_empty_folder(project: ProjectFiles, folder: str, draft: ProjectDescription) -> None:
    """Ask for [app.frontend] if the folder of the static files is for a front end's output."""
    has_node = any(posixpath.basename(path) == "package.json" for path in project.list_paths())
    if has_node and not has_files(project, folder):
        draft.lacks_frontend = _format_build_advice(f"The static folder {folder} is empty in git", folder)


def has_files(project: ProjectFiles, folder: str) -> bool:
    """Whether git has more in the folder than a file like .keep."""
    return any(re.match(rf"{re.escape(folder)}/[^.]", path) for path in project.list_paths())


def _format_build_advice(why: str, output: str) -> str:
    return (
        f"{why}, so the site will lack its CSS and JavaScript. Write [app.frontend] with "
        f'output = "{output}", and with the command that installs and builds it on this computer.'
    )


def _describe_build_script(project: ProjectFiles, draft: ProjectDescription) -> None:
    for folder in _FOLDERS:
        script = find_nested_table(project.read_json(f"{folder}/package.json"), "scripts").get("build")
        if not script:
            continue
        output = _find_output_folder(project, folder, str(script))
        if not output or output.startswith(".") or output == "static":
            return
        if not has_files(project, output):
            draft.frontend = {"command": _build_command(project, folder), "output": output}
            draft.guesses.append(f"`deploy` builds the front end on this computer, into {output}.")
            if "vite" in str(script):
                _describe_assets(_read_vite_config(project, folder), output, draft)
        return


def _read_vite_config(project: ProjectFiles, folder: str) -> str:
    return "".join(project.read_text(f"{folder}/vite.config.{suffix}") for suffix in ("ts", "js", "mts", "mjs"))


def _describe_assets(config: str, output: str, draft: ProjectDescription) -> None:
    """Vite's files have new names in each release, so the entry must keep the old ones."""
    base = re.search(r"""\bbase:\s*["'](/(?:[\w-]+/)*)["']""", config)
    if re.search(r"assetsDir|FileNames|\blib:", config) or (re.search(r"\bbase\b", config) and not base):
        draft.guesses.append(f"Name the folder of the assets of {output} in [app.static].")
    elif not (prefix := f"{base[1] if base else '/'}assets/").startswith(tuple(draft.static)):
        draft.static[prefix] = f"{output}/assets"


def _find_output_folder(project: ProjectFiles, folder: str, script: str) -> str:
    """Return the output's folder, from the project's directory."""
    text = _read_vite_config(project, folder)
    named = re.search(r"""outDir:[^"'\n]*["']([^"']+)["']""", text)
    output = named[1] if named else "dist" if "vite" in script and "outDir" not in text else ""
    output = output or ("build" if "react-scripts" in script else "")
    place = project.path_from_root(posixpath.join(folder, output))
    return posixpath.relpath(f"/r/{place}", f"/r/{project.directory}") if output else ""


def _build_command(project: ProjectFiles, folder: str) -> str:
    places = (folder, f"{folder}/..")
    locks = (lock for place in places for lock in _TOOLS if project.has_file(f"{place}/{lock}"))
    install = _TOOLS.get(next(locks, ""), "npm install")
    # The front end has the same origin as its API, so a URL for development becomes a path.
    urls = _LOCAL_URL.findall(project.read_text(f"{folder}/.env"))
    variables = "".join(sh(t"{name}={path} ") for name, path in urls)
    enter = "" if folder == "." else sh(t"cd {folder} && ")
    return f"{enter}{install} && {variables}{install.split()[0]} run build"
