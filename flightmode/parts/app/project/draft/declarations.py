"""Collects what a project declares for production, and names its volumes and the rest that no draft carries over."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from flightmode.parts.app.project.draft.choose_dockerfile import ProjectImage
from flightmode.parts.app.project.draft.compose_syntax import as_list, format_declared_command, format_scalar
from flightmode.parts.app.project.draft.declared_processes import (
    Process,
    choose_compose,
    list_compose_processes,
    list_own_services,
    list_platform_processes,
    list_procfile_processes,
)
from flightmode.parts.app.project.draft.declared_variables import (
    PREDEFINED,
    DeclaredVariable,
    find_objection,
    list_service_variables,
    map_hosts,
    translate_addresses,
)
from flightmode.parts.app.project.draft.description import ProjectDescription
from flightmode.parts.app.project.draft.env_variables import EnvVariableUse
from flightmode.parts.app.project.draft.platform_files import read_document
from flightmode.parts.app.project.draft.production_compose import ComposeProject, ComposeService
from flightmode.parts.app.project.rules.committed_files import ProjectFiles, find_nested_table
from flightmode.shell_template import sh

_WITHOUT_EQUIVALENT: Final = (
    *("secrets", "configs", "volumes_from", "devices", "cap_add", "privileged"),
    *("working_dir", "user", "extra_hosts", "links", "post_start", "pre_stop"),
)
"""The keys of a Compose service that change what its program finds or may do."""
_NO_SHARED_DISK: Final = (
    "Machines share no disk, so files there are not kept. Static files need no volume: [app.static] serves them. "
    "If it holds uploads, use a bucket: docs/how-to/uploads.md."
)


@dataclass(frozen=True, slots=True)
class Declarations:
    """The processes and variables of all files.  Those of the file that takes precedence come first."""

    processes: list[Process]
    variables: list[DeclaredVariable]
    hosts: Mapping[str, ComposeService]
    in_image: Mapping[str, str] | None = None
    """The image's ENV.  None for a build from source."""

    @property
    def has_redis(self) -> bool:
        return any(service.kind == "queue" for service in self.hosts.values())

    def apply_to(self, use: EnvVariableUse) -> EnvVariableUse:
        """In an image, the code gets the declared value, and not its default."""
        if self.in_image is None:
            return use
        declared = next((variable for variable in self.variables if variable.name == use.name), None)
        if declared is None or declared.is_for_development:
            value = self.in_image.get(use.name)
            return replace(use, default=value, is_declared=True) if value and "$" not in value else use
        if declared.value is None or re.fullmatch(r"\$\{\w+\}", declared.value):
            return replace(use, is_declared=True)
        return replace(use, default=declared.text, is_declared=True) if declared.value else use

    def find_value(self, name: str) -> str:
        """Return a variable's value for production, or an empty text."""
        fit = (variable for variable in self.variables if not find_objection(variable, self.hosts, is_image=True))
        return next((variable.text for variable in fit if variable.name == name), "")


def read_declarations(project: ProjectFiles, image: ProjectImage | None, draft: ProjectDescription) -> Declarations:
    """`image` is None for a build from source, which reads the Procfile by itself.  Raises ProjectUnfit."""
    dockerfile = image.declared.dockerfile if image else "Dockerfile"
    composed = choose_compose(project, dockerfile, draft)
    processes = list(list_platform_processes(image)) if image else []
    variables = list(_list_platform_variables(image)) if image else []
    in_compose = list[Process]()
    volumes = dict.fromkeys(image.stage.volumes, dockerfile) if image else {}
    if composed:
        own = list_own_services(project, composed, dockerfile, image.stage.name if image else "")
        in_compose = list_compose_processes(project, composed, own, draft)
        in_compose, shared = _share_variables(project, composed, in_compose, image, draft)
        variables += shared
        volumes |= _describe_mounts(project, composed, in_compose, draft)
    draft.left_out += (f"the volume {path} of {source}. {_NO_SHARED_DISK}" for path, source in volumes.items())
    if image and image.stage.volumes:
        draft.guesses.append(
            f"`deploy` refuses the VOLUME of {dockerfile}, unless app.image.disposable_volumes lists it."
        )
    in_procfile = list(list_procfile_processes(project)) if image else []
    if composed and composed.development_sign:
        draft.left_out.append(
            f"the web server and the mounts of {composed.path}. It is for development: `{composed.development_sign}`."
        )
        processes += (*in_procfile, *(process for process in in_compose if process.role != "web"))
    else:
        processes += (*in_compose, *in_procfile)
    manifest = read_document(project, "app.json")
    processes += _read_manifest_steps(manifest, draft)
    variables += _list_manifest_variables(manifest)
    variables.sort(key=lambda variable: variable.is_for_development)
    first = {variable.name: variable for variable in reversed(variables)}
    variables = [variable for variable in variables if first[variable.name] is variable]
    return Declarations(processes, variables, map_hosts(composed), image.stage.env if image else None)


def _list_platform_variables(image: ProjectImage) -> Iterator[DeclaredVariable]:
    for name, value in image.declared.variables.items():
        yield DeclaredVariable(name, value and value.replace("$", "$$"), image.declared.named_by)


def _share_variables(
    project: ProjectFiles,
    composed: ComposeProject,
    processes: Sequence[Process],
    image: ProjectImage | None,
    draft: ProjectDescription,
) -> tuple[list[Process], list[DeclaredVariable]]:
    """All processes get one environment here.  A plain value that only some have goes in front of their command."""
    hosts = map_hosts(composed)
    shared = dict[str, DeclaredVariable]()
    adapted = []
    for process in sorted(processes, key=lambda process: process.role != "web"):
        variables = list_service_variables(project, composed, process.service, draft) if process.service else {}
        addresses = translate_addresses(list(variables.values()), hosts)
        command = process.command
        for name, variable in variables.items():
            if name in shared and (shared[name].value == variable.value or name in addresses):
                continue
            is_plain = name not in (*addresses, *PREDEFINED) and not find_objection(variable, hosts, is_image=True)
            if process.role == "web" or (name not in shared and not is_plain):
                shared[name] = variable
            # An ENTRYPOINT would not see the variable, and may expect a certain first word.
            elif (
                is_plain and image and not image.stage.entrypoint and process.service and not process.service.entrypoint
            ):
                command = f"{sh(t'env {f"{name}={variable.text}"}')} {command.removeprefix('env ')}"
            else:
                draft.left_out.append(f"the value of {name} for {process.label}. All processes get the same variables.")
        adapted.append(replace(process, command=command))
    return adapted, list(shared.values())


def _describe_mounts(
    project: ProjectFiles, composed: ComposeProject, processes: Sequence[Process], draft: ProjectDescription
) -> dict[str, str]:
    """Name the mounted files of the project, and keys without an equivalent.  Returns each volume with its file."""
    volumes = {}
    files = project.repository or project
    for process in processes:
        if (service := process.service) is None:
            continue
        for target, source in service.read_table("volumes").items():
            mounted = service.locate(source)
            from_root = files.path_from_root(mounted)
            is_committed = from_root == "." or any(f"{path}/".startswith(f"{from_root}/") for path in files.files)
            if not source.startswith(".") or not is_committed:
                volumes[target] = composed.path
            elif not composed.development_sign:
                draft.left_out.append(
                    f"the mount of {mounted} at {target} in {composed.path}. If the application only reads that, "
                    "COPY it in the Dockerfile. What it writes there is not kept: docs/how-to/uploads.md."
                )
        if service.settings.get("pre_start"):
            draft.left_out.append(f"the `pre_start` steps of {process.label}. Write those you need into app.migrate.")
        if keys := [f"`{key}`" for key in _WITHOUT_EQUIVALENT if service.settings.get(key)]:
            draft.left_out.append(f"{', '.join(keys)} of {process.label}. flightmode.toml has no such setting.")
    return volumes


def _list_manifest_variables(manifest: Mapping[str, Any]) -> Iterator[DeclaredVariable]:
    for name, declared in find_nested_table(manifest, "env").items():
        table = declared if isinstance(declared, dict) else {"value": declared}
        is_asked_for = table.get("value") in (None, "") and table.get("required") is not False
        value = None if is_asked_for else format_scalar(table.get("value")).replace("$", "$$")
        yield DeclaredVariable(name, value, "app.json")


def _read_manifest_steps(manifest: Mapping[str, Any], draft: ProjectDescription) -> list[Process]:
    """Return the release step of app.json, and account for its add-ons and its other scripts."""
    for addon in as_list(manifest.get("addons")):
        name = format_scalar(addon.get("plan") if isinstance(addon, dict) else addon).partition(":")[0]
        if "postgres" in name:
            draft.guesses.append(f"In place of the add-on {name} of app.json, there is the cluster's PostgreSQL.")
        elif re.search("redis|valkey|key-value", name):
            draft.guesses.append(f"In place of the add-on {name} of app.json, there is [cache].")
            draft.uses_redis = True
            draft.environment.setdefault("REDISCLOUD_URL" if name == "rediscloud" else "REDIS_URL", "{queue.url}")
        else:
            draft.left_out.append(f"the add-on {name} of app.json. Set its variables in the secrets file.")
    scripts = find_nested_table(manifest, "scripts")
    dokku = find_nested_table(scripts, "dokku")
    others = [*(name for name in scripts if name != "dokku"), *(f"dokku.{name}" for name in dokku)]
    draft.left_out += (
        f"the script {name} of app.json. Use `flightmode run` for it, or add it to app.migrate."
        for name in others
        if name != "dokku.predeploy"
    )
    release = format_declared_command(dokku.get("predeploy"))
    return [Process("predeploy", "app.json", "release", release)] if release else []
