"""Chooses the Dockerfile from which a project builds its image for production."""

import posixpath
import re
from dataclasses import dataclass, replace
from typing import Final

from flightmode.errors import ProjectUnfit
from flightmode.parts.app.project.draft.compose_files import is_for_production
from flightmode.parts.app.project.draft.declared_images import DeclaredImage, list_declared_images
from flightmode.parts.app.project.draft.value_kinds import DEVELOPMENT_COMMAND, DEVELOPMENT_NAME
from flightmode.parts.app.project.rules.committed_files import ProjectFiles
from flightmode.parts.app.project.rules.dockerfile import Stage, find_stage, format_command, read_stages
from flightmode.parts.app.project.rules.image_files import find_missing_source, trace_image_files

_FILE: Final = r"(docker|container)file"
_FOLDER: Final = r"(\.?docker|deploy(ment)?|compose|containers?)/"
_USUAL_PATHS: Final = (
    rf"({_FOLDER})?({_FILE}[._-]prod(uction)?|prod(uction)?\.{_FILE})",
    rf"{_FOLDER}prod(uction)?/([^/]+/)?{_FILE}",
    _FILE,
    rf"{_FOLDER}((web|app|api|django|backend|server)/)?{_FILE}",
)
"""Those that say most clearly that they are for production come first."""
_ANY_PATH: Final = re.compile(rf"(^|/)({_FILE}([._-][\w-]+)?|[\w-]+\.{_FILE})$", re.IGNORECASE)
_PRODUCTION_STAGE: Final = re.compile(r"(^|[_-])(prod|production|release|runtime|final)($|[_-])")
_OTHER_SERVICE: Final = re.compile(r"(^|/)(nginx[\w-]*|traefik|caddy|haproxy|postgres|postgis|redis|aws-cli)([:@]|$)")
MENTIONS_FILE: Final = re.compile(r"(?m)^\s*(chmod|chown|sed|dos2unix|cp|mv|ln|install|echo|printf) .*")
"""These name a script or a command, and don't run it."""
_BRANCHES: Final = re.compile(r"(?m)^\s*(if|case)\b")


@dataclass(frozen=True, slots=True)
class ProjectImage:
    """The image that a Dockerfile will give."""

    declared: DeclaredImage
    stage: Stage
    files: ProjectFiles
    """The committed files in it, as seen from its WORKDIR."""

    @property
    def start_command(self) -> str:
        """ENTRYPOINT and CMD together."""
        return " ".join(filter(None, map(format_command, (self.stage.entrypoint, self.stage.cmd))))

    def read_file(self, path: str) -> str:
        """Return the text of a committed file in the image, or an empty one.  The path may be absolute."""
        content = self.files.files.get(self.files.path_from_root(path).lstrip("/"), b"")
        return content.decode("utf-8-sig", errors="replace").replace("\r\n", "\n")

    def read_scripts(self, command: str) -> dict[str, str]:
        """Return the project's shell scripts that a command names, and those that they name, without comments.

        The commands of a file for supervisord count as a script.
        """
        scripts = dict[str, str]()
        unread = [command]
        while unread:
            added = {name: text for name, text in self._read_named_scripts(unread.pop()).items() if name not in scripts}
            scripts |= added
            unread += (MENTIONS_FILE.sub("", text) for text in added.values())
        return scripts

    def _read_named_scripts(self, command: str) -> dict[str, str]:
        scripts = {}
        folders = ("/usr/local/bin", "/usr/bin", *self.stage.env.get("PATH", "").split(":"), ".")
        # A word may be a script itself, as after `sh -c`.
        for word in dict.fromkeys(re.findall(r"[^\s;&|'\"]+", command)):
            for text in filter(None, (self.read_file(posixpath.join(folder, word)) for folder in folders)):
                if word.endswith(".sh") or re.match(r"#!.*sh\b", text):
                    scripts[word] = re.sub(r"\\\n\s*", "", re.sub(r"(?m)^\s*#.*\n", "", text))
                elif "supervisord" in command and "[program:" in text:
                    scripts[word] = "\n".join(re.findall(r"(?m)^command\s*=\s*(.*)", text))
        return scripts

    def find_development_sign(self, command: str) -> str:
        """Return the words which show that a command is for development.  A script with branches may serve both."""
        # One of supervisord's programs may idle.
        named = {} if "supervisord" in command else self._read_named_scripts(command)
        scripts = (text for text in named.values() if not _BRANCHES.search(text))
        sign = DEVELOPMENT_COMMAND.search("\n".join((command, *scripts)))
        return sign[0] if sign else ""


def list_dockerfiles(project: ProjectFiles) -> list[DeclaredImage]:
    """Return the committed Dockerfiles that may be for production, the likeliest first."""
    paths = project.list_paths()
    usual = (path for pattern in _USUAL_PATHS for path in paths if re.fullmatch(pattern, path, re.IGNORECASE))
    declared = [image for image in list_declared_images(project) if project.has_file(image.dockerfile)]
    named = {image.dockerfile for image in declared}
    of_backend = (path for path in paths if _is_built_from_above(project, path))
    candidates = [*declared, *(DeclaredImage(path) for path in (*usual, *of_backend) if path not in named)]
    return sorted(candidates, key=_may_be_for_development)


def _is_built_from_above(project: ProjectFiles, path: str) -> bool:
    """A file such as backend/Dockerfile that copies backend/ shows that its context is the project's directory."""
    if not (named := re.fullmatch(rf"(?i)(app|api|django|backend|server)/{_FILE}", path)):
        return False
    text = project.files[project.path_from_root(path)].decode(errors="replace")
    copies_own = re.search(rf"(?im)^\s*COPY\s+(--(?!from)\S+\s+)*(\./)?{named[1]}[/\s]", text)
    return bool(copies_own) and not any(path.startswith(f"{named[1]}/" * 2) for path in project.list_paths())


def _may_be_for_development(image: DeclaredImage) -> bool:
    """The usual Compose file may be for development without a sign, so a name such as Dockerfile.prod says more."""
    is_named = is_for_production(image.named_by) if image.is_from_compose else bool(image.named_by)
    return not is_named and "prod" not in image.dockerfile


def choose_dockerfile(project: ProjectFiles) -> tuple[ProjectImage | None, list[str]]:
    """Return the image for production, if there is one, and why each likelier Dockerfile was passed over."""
    reasons = []
    for declared in list_dockerfiles(project):
        try:
            image = read_image(project, declared)
        except ProjectUnfit as unfit:
            reasons.append(unfit.message.partition("\n")[0])
            continue
        if is_other_service(declared, image.stage):
            continue
        if not (objection := find_objection(project, image)):
            return image, reasons
        reasons.append(f"{declared.dockerfile} is not used, because {objection}.")
    return None, [*reasons, *_describe_unusual_dockerfiles(project)]


def _describe_unusual_dockerfiles(project: ProjectFiles) -> list[str]:
    """Name the Dockerfiles that were no candidates.  Only the user knows whether one builds the application."""
    candidates = {declared.dockerfile for declared in list_dockerfiles(project)}
    paths = [
        path
        for path in project.list_paths()
        if _ANY_PATH.search(path) and path not in candidates and not DEVELOPMENT_NAME.search(re.sub("[./]", "-", path))
    ]
    if not paths:
        return []
    named = ", ".join(paths[:5]) + (", ..." if paths[5:] else "")
    return [
        f"Not used, because no file for production names it and its path is unusual: {named}. "
        "If it is built in its own directory, give that directory to --app."
    ]


def is_other_service(declared: DeclaredImage, stage: Stage) -> bool:
    """Whether this is the image of a proxy or a database that runs beside the application."""
    is_main = "/" not in declared.dockerfile and (not declared.commands or any(map(_is_web, declared.commands)))
    return bool(_OTHER_SERVICE.search(stage.base)) and not is_main


def _is_web(process: str) -> bool:
    return process in ("web", "app")


def read_named_dockerfile(project: ProjectFiles, path: str) -> ProjectImage:
    """Return the image of the Dockerfile that the user has named.  Raises ProjectUnfit."""
    require_dockerfile(project, path)
    declared = (image for image in list_declared_images(project) if image.dockerfile == path)
    return read_image(project, next(declared, DeclaredImage(path)))


def require_dockerfile(project: ProjectFiles, path: str) -> None:
    """Raise ProjectUnfit unless the commit has that Dockerfile."""
    if not project.has_file(path):
        raise ProjectUnfit(
            f"the project's last commit has no {path}.\n"
            "Commit the Dockerfile, and give its path from the project's directory."
        )


def read_image(project: ProjectFiles, declared: DeclaredImage, *, is_target_final: bool = False) -> ProjectImage:
    """Read a Dockerfile.  If its last stage is for development, one for production is the target.

    `is_target_final` keeps the declared target even then.  Raises ProjectUnfit.
    """
    path = declared.dockerfile
    stages = read_stages(project, path, {name: text for name, text in declared.arguments.items() if text is not None})
    stage = find_stage(stages, declared.target) or stages[-1]
    is_for_development = DEVELOPMENT_NAME.search(stage.name) or DEVELOPMENT_COMMAND.search(format_command(stage.cmd))
    if is_for_development and not is_target_final:
        named = [other for other in stages if _PRODUCTION_STAGE.search(other.name)]
        stage = named[-1] if named else stage
    target = "" if stage is stages[-1] else stage.name
    return ProjectImage(replace(declared, target=target), stage, trace_image_files(project, path, stage))


def find_objection(project: ProjectFiles, image: ProjectImage) -> str:
    """Return why the image can't serve in production, or an empty text."""
    declared = image.declared
    stage = image.stage
    if declared.context != ".":
        return f"{declared.named_by} builds it in {declared.context}, so give that directory to --app"
    if missing := find_missing_source(project, stage):
        return f"it copies {missing}, which the commit lacks in the project's directory"
    if "devcontainers/" in stage.base or DEVELOPMENT_NAME.search(stage.name):
        return f"it is for development: {stage.name or stage.base}"
    if sign := image.find_development_sign(declared.web_command or image.start_command):
        return f"it is for development: `{sign}`"
    is_installed = any(re.search(r"\bgit clone\b", run) for run in stage.runs)
    if not is_installed and not any(needed.copies for needed in stage.list_needed_stages()):
        return "it copies nothing of the project"
    return ""
