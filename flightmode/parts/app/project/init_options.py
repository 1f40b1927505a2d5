"""Turns `init`'s options --app, --domain and --dns into tables of flightmode.toml, and secrets."""

import os
import secrets
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from textwrap import fill
from typing import Any, Final

from flightmode.config.cache import CacheTable
from flightmode.config.derived.derive_entry_site import normalize_domain
from flightmode.config.entry import Entry
from flightmode.config.proxy import Proxy
from flightmode.config.schema import NodeSettings
from flightmode.config.section import Section
from flightmode.errors import ProjectUnclear, ProjectUnfit, RequestWrong
from flightmode.model.app.app_paths import SECRETS_FILE
from flightmode.model.app.image_release import IMAGE_COMMAND
from flightmode.model.text.pasted_values import clean_domain
from flightmode.operations.init import ExtraSettings
from flightmode.parts.app.project.draft.choose_dockerfile import (
    choose_dockerfile,
    find_objection,
    read_named_dockerfile,
)
from flightmode.parts.app.project.draft.describe_project import describe_image, describe_project
from flightmode.parts.app.project.draft.description import ProjectDescription
from flightmode.parts.app.project.draft.ignored_build_steps import (
    SourceBuild,
    describe_ignored_steps,
    describe_unused_hooks,
)
from flightmode.parts.app.project.git_commit import read_project
from flightmode.parts.app.project.rules.committed_files import ProjectFiles
from flightmode.pki.authority import CertificateAuthority
from flightmode.pki.private_files import make_private_directory, write_private

_PROXY_TLS: Final = {"tls_cert": "secrets/proxy.crt", "tls_key": "secrets/proxy.key"}
_CACHE_MB: Final = 128
"""Fits the smallest database node."""


@dataclass(frozen=True, slots=True)
class SiteOptions:
    """What the user has typed about the application and its names."""

    project: Path | None = None
    domains: tuple[str, ...] = ()
    dns_provider: str = ""
    dns_zones: tuple[str, ...] = ()
    dockerfile: str | None = None
    is_from_source: bool = False
    skips_unreadable: bool = False


def describe_site(options: SiteOptions, home: Path) -> tuple[ExtraSettings, ProjectDescription | None]:
    """Return the settings, and what the project's last commit shows.  Raises RequestWrong, ProjectUnfit."""
    domains, zones = (tuple(map(clean_domain, typed)) for typed in (options.domains, options.dns_zones))
    options = replace(options, domains=domains, dns_zones=zones)
    tables = build_entry_table(options)
    if options.dockerfile is not None and options.is_from_source:
        raise RequestWrong("give either --dockerfile or --from-source", hint="flightmode init --help")
    if options.project is None:
        if options.dockerfile is not None or options.is_from_source:
            raise RequestWrong("--dockerfile and --from-source need --app", hint="flightmode init --help")
        return ExtraSettings(tables), None
    try:
        draft = _draft_app(options.project, options)
    except ProjectUnfit as error:
        # The readers are shared with `deploy`, whose help is the default.
        if error.hint_text == ProjectUnfit.hint:
            error.hint_text = "flightmode init --help"
        raise
    if draft.unreadable and not options.skips_unreadable:
        advice = "The draft would lack what is declared there, such as workers. Nothing was written."
        remedy = "Repair that, and commit. Or add --skip-unreadable, and complete [app] yourself."
        raise ProjectUnfit("\n".join((*draft.unreadable, advice, remedy)), hint="flightmode init --help")
    tables |= build_app_tables(draft, options.project, home)
    if draft.is_port_free:
        tables["entry"] = {**tables.get("entry", {}), "port": draft.port}
    return ExtraSettings(tables, draft.guesses, partial(write_secrets, draft)), draft


def build_entry_table(options: SiteOptions) -> dict[str, Any]:
    """Return [entry] by its name, or nothing without a domain.  Raises RequestWrong."""
    if options.dns_zones and not options.dns_provider:
        raise RequestWrong("--dns-zone needs --dns", hint="flightmode init --help")
    if options.dns_provider and not options.domains:
        raise RequestWrong("--dns needs --domain", hint="flightmode init --help")
    if not options.domains:
        return {}
    entry: dict[str, Any] = {"domains": options.domains}
    if options.dns_provider:
        zones = options.dns_zones or _guess_dns_zones(options.domains)
        entry["dns"] = {"provider": options.dns_provider, "zones": zones}
    return {"entry": entry}


def _guess_dns_zones(domains: tuple[str, ...]) -> tuple[str, ...]:
    """Return the registered domains, by the copy of the Public Suffix List in the library."""
    # Imported here, because it is large.
    from tldextract import TLDExtract

    split = TLDExtract(cache_dir=None, suffix_list_urls=())
    names = _normalize_domains(domains)
    labels = (split(name).suffix.count(".") + 2 for name in names)
    zones = (".".join(name.split(".")[-count:]) for name, count in zip(names, labels, strict=True))
    return tuple(dict.fromkeys(zones))


def _normalize_domains(typed: tuple[str, ...]) -> list[str]:
    """If a name is invalid, return all unchanged.  The validation of [entry] reports it."""
    try:
        return list(map(normalize_domain, typed))
    except UnicodeError:
        return list(typed)


def _draft_app(directory: Path, options: SiteOptions) -> ProjectDescription:
    """Describe the project's image, or else its build from source."""
    project = read_project(directory)
    domains = _normalize_domains(options.domains)
    if options.dockerfile is not None:
        image = read_named_dockerfile(project, _locate_dockerfile(project, directory, options.dockerfile))
        draft = describe_image(project, image, list_own_ports(), domains)
        draft.guesses.insert(0, f"`deploy` builds an image from {draft.dockerfile}, because --dockerfile names it.")
        if objection := find_objection(project, image):
            draft.gaps.append(f"{draft.dockerfile} seems unfit, because {objection}.")
        return draft
    chosen, reasons = (None, []) if options.is_from_source else choose_dockerfile(project)
    if chosen is None:
        return _draft_source_build(project, directory, domains, reasons)
    draft = describe_image(project, chosen, list_own_ports(), domains)
    why = f"{chosen.declared.named_by} uses it" if chosen.declared.named_by else "it seems to be for production"
    draft.guesses[:0] = [
        *reasons,
        f"`deploy` builds an image from {draft.dockerfile} with your docker or podman, because {why}. "
        "To choose otherwise, run `init` with --dockerfile PATH or --from-source.",
    ]
    return draft


def _locate_dockerfile(project: ProjectFiles, directory: Path, typed: str) -> str:
    """Return the path from the project's directory.  A shell completes it from the current one."""
    from_here = os.path.relpath(os.path.abspath(typed), os.path.abspath(directory))
    is_from_here = os.path.isabs(typed) or (project.has_file(from_here) and not project.has_file(typed))
    return from_here if is_from_here else os.path.normpath(typed)


def _draft_source_build(
    project: ProjectFiles, directory: Path, domains: list[str], reasons: list[str]
) -> ProjectDescription:
    """Describe a build from source.  `reasons` say why no Dockerfile is used."""
    if reasons:
        reasons = [*reasons, "To use a Dockerfile anyway, run `init` with --dockerfile PATH."]
    passed_over = "".join(f"\n{reason}" for reason in reasons)
    try:
        draft = describe_project(project, domains)
    except ProjectUnfit as error:
        raise type(error)(error.message + passed_over, hint=error.hint_text) from None
    if not draft.command:
        passed_over += "".join(f"\n{problem}" for problem in draft.unreadable)
        raise ProjectUnclear(
            f"the last commit of {directory} has no Procfile with a web command, and no "
            "Django, Flask or FastAPI application.\nName the directory of your project. Or commit a Dockerfile, or "
            f"a Procfile like `web: gunicorn shop:app`, or leave out --app and write [app] yourself.{passed_over}"
        )
    draft.guesses[:0] = reasons
    commands = " && ".join((*draft.build, *draft.migrate))
    draft.gaps += describe_unused_hooks(project, commands)
    draft.gaps += describe_ignored_steps(project, SourceBuild(commands, draft.packages, bool(draft.frontend)))
    return draft


def list_own_ports() -> dict[int, str]:
    """Return the ports that a new cluster uses besides the application's, each with its key."""
    tables: dict[str, type[Section]] = {"proxy": Proxy, "entry": Entry, "cache": CacheTable, "nodes.NAME": NodeSettings}
    return {
        field.default: f"{table}.{key}"
        for table, section in tables.items()
        for key, field in section.model_fields.items()
        if key.endswith("port") and isinstance(field.default, int) and (table, key) != ("entry", "port")
    }


def build_app_tables(draft: ProjectDescription, project: Path, home: Path) -> dict[str, Any]:
    """Return [app], [databases] and perhaps [cache].  `home` is the cluster's directory."""
    app = {
        "command": "" if draft.command == IMAGE_COMMAND else draft.command,
        "image": _build_image_table(draft),
        "project": os.path.relpath(project.resolve(), home.resolve()),
        "check_path": "/",
        "secrets_file": SECRETS_FILE,
        "build": " && ".join(draft.build),
        "migrate": " && ".join(dict.fromkeys(draft.migrate)),
        "workers": draft.workers,
        "run_once": draft.run_once,
        "packages": draft.packages,
        "python_packages": draft.python_packages,
        "frontend": draft.frontend,
        "static": draft.static,
        "environment": draft.environment,
    }
    eviction = {"eviction": draft.cache_eviction} if draft.cache_eviction else {}
    return {
        "app": {key: value for key, value in app.items() if value},
        "databases": {"app": {}},
        **({"cache": {"memory_mb": _CACHE_MB, **eviction}} if draft.uses_redis else {}),
        **({"proxy": _PROXY_TLS} if draft.requires_tls else {}),
    }


def _build_image_table(draft: ProjectDescription) -> dict[str, Any]:
    table: dict[str, Any] = {"dockerfile": draft.dockerfile} if draft.dockerfile else {}
    if draft.image_options:
        table["options"] = draft.image_options
    if draft.entrypoint is not None:
        table["entrypoint"] = draft.entrypoint
    if draft.port is not None and not draft.is_port_free:
        table["port"] = draft.port
    return table


def write_secrets(draft: ProjectDescription, home: Path) -> None:
    """Create the secrets file and the proxy's key, unless they exist.  Raises OSError."""
    path = home / SECRETS_FILE
    if not path.exists():
        make_private_directory(path.parent)
        write_private(path, "".join(f"{line}\n" for line in _render_secrets(draft)))
    if draft.requires_tls and not (home / _PROXY_TLS["tls_key"]).exists():
        # Only the same machine connects.  Nobody trusts this authority, so the key opens nothing.
        leaf = CertificateAuthority.create("proxy").issue_node("proxy", ())
        write_private(home / _PROXY_TLS["tls_key"], leaf.key)
        write_private(home / _PROXY_TLS["tls_cert"], leaf.certificate)


def _render_secrets(draft: ProjectDescription) -> Iterator[str]:
    yield "# Your application's secrets and settings. After an edit, run `flightmode provision`."
    if draft.generated:
        yield "\n# These are new. If you move a running site, put its values here instead."
        yield from (f"{name}={secrets.token_hex(32)}" for name in draft.generated)
    if draft.needed:
        yield "\n# The application seems to need these. Remove the #, and add the value."
        yield from (f"#{name}=" for name in draft.needed)
    if draft.optional:
        yield "\n# The project also reads these. Its own documentation says which you need."
        yield fill(", ".join(draft.optional), 100, initial_indent="# ", subsequent_indent="# ")
