"""Finds a front end that npm or one of its kind builds, and whose output is not in git."""

import posixpath
import re
from shlex import quote
from typing import Final

from flightmode.project.describe.description import Description
from flightmode.project.files import Project, find_table

_FOLDERS: Final = (".", "frontend", "client", "web", "ui", "../frontend", "../client", "../web")
_TOOLS: Final = {
    "bun.lock": "bun install --frozen-lockfile",
    "bun.lockb": "bun install --frozen-lockfile",
    "pnpm-lock.yaml": "pnpm install --frozen-lockfile",
    "yarn.lock": "yarn install --frozen-lockfile",
    "package-lock.json": "npm ci",
}
_LOCAL_URL: Final = re.compile(
    r"""(?m)^((?:VITE|REACT_APP)_\w+)\s*=\s*["']?https?://(?:localhost|127\.0\.0\.1)[:\d]*([\w/]*)"""
)


def describe_frontend(project: Project, found: Description) -> None:
    """Add [app.frontend], or say that the user must."""
    for folder in _FOLDERS:
        script = find_table(project.read_json(f"{folder}/package.json"), "scripts").get("build")
        if not script:
            continue
        output = _find_output(project, folder, str(script))
        if not output or output.startswith(".") or output == "static":
            found.guesses.append(
                f"{folder}/package.json has a build whose place in the project is unclear. "
                "If the site needs it, fill in [app.frontend]."
            )
        elif not any(re.match(rf"{re.escape(output)}/[^.]", e) for e in project.list_paths()):
            found.frontend = {"command": _build_command(project, folder), "output": output}
            found.guesses.append(f"`deploy` builds the front end on this computer, into {output}.")
        return


def _find_output(project: Project, folder: str, script: str) -> str:
    """Return the output's folder, from the project's directory."""
    configs = (f"{folder}/vite.config.{end}" for end in ("ts", "js", "mts", "mjs"))
    text = "".join(map(project.read_text, configs))
    named = re.search(r"""outDir:[^"'\n]*["']([^"']+)["']""", text)
    output = named[1] if named else "dist" if "vite" in script and "outDir" not in text else ""
    output = output or ("build" if "react-scripts" in script else "")
    place = project.locate(posixpath.join(folder, output))
    return posixpath.relpath(f"/r/{place}", f"/r/{project.directory}") if output else ""


def _build_command(project: Project, folder: str) -> str:
    places = (folder, f"{folder}/..")
    locks = (each for place in places for each in _TOOLS if project.has(f"{place}/{each}"))
    install = _TOOLS.get(next(locks, ""), "npm install")
    # The front end has the same origin as its API, so a URL for development becomes a path.
    urls = _LOCAL_URL.findall(project.read_text(f"{folder}/.env"))
    variables = "".join(f"{name}={path} " for name, path in urls)
    enter = "" if folder == "." else f"cd {quote(folder)} && "
    return f"{enter}{install} && {variables}{install.split()[0]} run build"
