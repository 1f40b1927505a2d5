"""Describes a Django project from manage.py and its settings."""

import ast
import posixpath
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from flightmode.parts.app.project.draft import platform_files
from flightmode.parts.app.project.draft.description import ProjectDescription
from flightmode.parts.app.project.draft.django_paths import ROOT, evaluate_paths
from flightmode.parts.app.project.draft.extra_packages import WEBSOCKET_PACKAGES
from flightmode.parts.app.project.draft.frontend import has_files
from flightmode.parts.app.project.draft.python_modules import (
    ProjectModule,
    dotted_module_name,
    dotted_name,
    find_module,
    list_string_literals,
    read_constant,
)
from flightmode.parts.app.project.rules.committed_files import ProjectFiles
from flightmode.shell_template import sh

SETTINGS_VARIABLE: Final = "DJANGO_SETTINGS_MODULE"
RETRY_MIDDLEWARE: Final = "flightmode_client.django.RetryMiddleware"
_DEFAULT: Final = re.compile(rf"""{SETTINGS_VARIABLE}["']\]?\s*[,=]\s*["']([\w.]+)["']""")
_CHOSEN: Final = re.compile(rf"(?:--settings[ =]|{SETTINGS_VARIABLE}=)([\w.]+)")
_FOR_PRODUCTION: Final = ("production", "prod", "heroku", "live", "deploy")
_OF_ANOTHER_STAGE: Final = re.compile(r"[/_](dev|development|staging)\.py$")
NOT_FOR_PRODUCTION: Final = re.compile(r"(^|[._])(dev|development|local|ci|test\w*|staging)([._]|$)")
_IN_A_BUCKET: Final = re.compile(r"""(STATICFILES_STORAGE|["']staticfiles["'])\W+(BACKEND\W+)?[\w.]*(storages\.|S3)""")


@dataclass(frozen=True, slots=True)
class DjangoProject:
    """The settings that production uses."""

    manage: str
    name: str
    """The dotted name of the settings module.  It is empty if only the user knows it."""
    default: str
    """The module that manage.py names."""
    settings: tuple[ProjectModule, ...]
    """That module and those from which it imports, in the order in which their assignments take effect."""
    is_chosen: bool = False
    """Whether a variable names the module, so that manage.py uses it too."""
    variables: Mapping[str, str] = field(default_factory=dict)
    """The environment that an image and its Compose file give to the settings."""

    @property
    def root(self) -> str:
        return posixpath.dirname(self.manage)

    def find_setting(self, name: str) -> ast.expr | None:
        """Return the last assignment to a setting."""
        values = (value for module in self.settings for key, value in module.list_assignments() if key == name)
        return next(reversed(list(values)), None)

    def has_matching_string(self, pattern: str) -> bool:
        """Whether a string in the settings matches."""
        texts = (text for module in self.settings for text in list_string_literals(module.tree))
        return any(re.fullmatch(pattern, text) for text in texts)


def find_django(
    project: ProjectFiles, modules: dict[str, ProjectModule], command: str, chosen: str, *, is_image: bool = False
) -> DjangoProject | None:
    """Find the settings: those `chosen`, in the web command, declared, or for production.

    Nothing is guessed for an image: its web server gets the default of its wsgi.py or asgi.py.
    """
    managers = (module for module in modules.values() if posixpath.basename(module.path) == "manage.py")
    manage = next((candidate for candidate in managers if "django" in candidate.text.lower()), None)
    if manage is None:
        return None
    root = posixpath.dirname(manage.path)
    entries = [manage, *(entry for entry in modules.values() if entry.path.endswith(("wsgi.py", "asgi.py")))]
    default = next((match[1] for entry in entries if (match := _DEFAULT.search(entry.text))), "")
    named = _CHOSEN.search(command)
    name = chosen or (named[1] if named else "")
    if not name and is_image:
        servers = sorted(entries[1:], key=lambda entry: dotted_module_name(entry.path, root) not in command)
        name = next((match[1] for entry in servers if (match := _DEFAULT.search(entry.text))), default)
    elif not name:
        name = _guess_settings_module(project, modules, default, root)
    module = find_module(modules, name, root) if name else None
    settings = _follow_imports(modules, module, root, set())
    if any(dotted_module_name(imported.path).endswith(_FOR_PRODUCTION) for imported in settings[:-1]):
        # A package's __init__.py may import either, by a variable.
        settings = [imported for imported in settings if not _OF_ANOTHER_STAGE.search(imported.path)]
    return DjangoProject(manage.path, name, default, tuple(settings), bool(chosen))


def describe_django(
    project: ProjectFiles,
    django: DjangoProject,
    modules: dict[str, ProjectModule],
    packages: frozenset[str],
    draft: ProjectDescription,
) -> None:
    """Add the settings module, the server, the migration and the static files."""
    manage = sh(t"python {django.manage}")
    if django.name:
        draft.guesses.append(f"This is a Django project, with the settings {django.name}.")
        draft.environment[SETTINGS_VARIABLE] = django.name
    else:
        draft.gaps.append(
            "The project does not say which Django settings are for production. "
            f'Write {SETTINGS_VARIABLE} = "PACKAGE.MODULE" into [app.environment].'
        )
    draft.lacks_settings = not django.default
    draft.lacks_retry_middleware = not django.has_matching_string(re.escape(RETRY_MIDDLEWARE))
    if django.root:
        draft.environment["PYTHONPATH"] = django.root
    draft.command = draft.command or _choose_server(django, modules, packages)
    if not draft.migrate:
        draft.migrate.append(f"{manage} migrate --noinput")
        if django.has_matching_string(r"django\.core\.cache\.backends\.db\..*"):
            draft.migrate.append(f"{manage} createcachetable")
    if django.has_matching_string(r"django\.contrib\.staticfiles.*"):
        _describe_static(project, django, manage, draft)


def uses_heroku_helper(django: DjangoProject) -> bool:
    """Whether django-heroku sets the database, the secret key, the hosts and the static files."""
    calls = (node for module in django.settings for node in ast.walk(module.tree) if isinstance(node, ast.Call))
    return any(re.fullmatch(r"django_(on_)?heroku\.settings", dotted_name(call.func)) for call in calls)


def build_wsgi_command(target: str) -> str:
    """Return gunicorn's command.  Threads keep a worker answering while its requests wait for a failover."""
    return sh(t"gunicorn {target} --bind 127.0.0.1:$PORT --workers 2 --threads 25 --timeout 60")


def build_asgi_command(target: str) -> str:
    return sh(t"uvicorn {target} --host 127.0.0.1 --port $PORT --workers 2")


def _guess_settings_module(project: ProjectFiles, modules: dict[str, ProjectModule], default: str, root: str) -> str:
    name = platform_files.find_production_value(project, SETTINGS_VARIABLE)
    is_fit = name not in ("", default) and not NOT_FOR_PRODUCTION.search(name)
    if is_fit and find_module(modules, name, root):
        return name
    if default:
        return find_production_settings(modules, default, root)
    paths = (module.path for module in modules.values() if re.search(r"(?m)^INSTALLED_APPS\b[^+\n]*=", module.text))
    names = [dotted_module_name(path, root) for path in paths]
    names = [dotted for dotted in names if not NOT_FOR_PRODUCTION.search(dotted)]
    return find_production_settings(modules, names[0], root) if len(names) == 1 else ""


def find_production_settings(modules: dict[str, ProjectModule], default: str, root: str) -> str:
    """Return the module for production beside the `default` one, or else that one."""
    package = default.rpartition(".")[0]
    forms = ("{d}.{w}", "{d}_{w}", "{p}.settings_{w}", "{p}.{w}_settings", "{p}.{w}")
    names = (form.format(d=default, p=package, w=word) for word in _FOR_PRODUCTION for form in forms)
    return next((name for name in names if find_module(modules, name, root)), default)


def _follow_imports(
    modules: dict[str, ProjectModule], module: ProjectModule | None, root: str, seen: set[str]
) -> list[ProjectModule]:
    if module is None or module.path in seen:
        return []
    seen.add(module.path)
    before = list[ProjectModule]()
    after = list[ProjectModule]()
    folder = posixpath.dirname(module.path)
    first = next((value.lineno for _, value in module.list_assignments()), 0)
    for node in ast.walk(module.tree):
        if isinstance(node, ast.ImportFrom):
            start = posixpath.join(folder, *[".."] * (node.level - 1)) if node.level else root
            start = posixpath.normpath(start).removeprefix(".")
            other = find_module(modules, node.module or "", start)
            overrides = 0 < first < node.lineno and "local" in (node.module or "")
            (after if overrides else before).extend(_follow_imports(modules, other, root, seen))
        elif isinstance(node, ast.Call) and dotted_name(node.func) == "include":
            # django-split-settings
            for path in filter(None, map(read_constant, node.args)):
                other = modules.get(posixpath.normpath(posixpath.join(folder, path)))
                after += _follow_imports(modules, other, root, seen)
    return [*before, module, *after]


def _choose_server(django: DjangoProject, modules: dict[str, ProjectModule], packages: frozenset[str]) -> str:
    def find(kind: str) -> str:
        setting = django.find_setting(f"{kind.upper()}_APPLICATION")
        if named := read_constant(setting):
            return ":".join(named.rsplit(".", 1))
        paths = (path for path in modules if posixpath.basename(path) == f"{kind}.py")
        return next((f"{dotted_module_name(path, django.root)}:application" for path in paths), "")

    wsgi = find("wsgi")
    asgi = find("asgi")
    if asgi and (packages & WEBSOCKET_PACKAGES or not wsgi):
        return build_asgi_command(asgi)
    return build_wsgi_command(wsgi) if wsgi else ""


def _describe_static(project: ProjectFiles, django: DjangoProject, manage: str, draft: ProjectDescription) -> None:
    values = evaluate_paths(django.settings, django.variables)
    if uses_heroku_helper(django):
        values |= {"STATIC_ROOT": posixpath.join(ROOT, django.root, "staticfiles")}
    elif django.find_setting("STATIC_ROOT") is None:
        draft.gaps.append(
            "The settings have no STATIC_ROOT, so the site will have no CSS. "
            'Add STATIC_ROOT = BASE_DIR / "staticfiles", and name it in [app.static].'
        )
        return
    folder = posixpath.normpath(posixpath.join(ROOT, values.get("STATIC_ROOT") or "/"))
    is_disabled = platform_files.find_production_value(project, "DISABLE_COLLECTSTATIC") not in ("", "0")
    if is_disabled and has_files(project, folder.removeprefix(f"{ROOT}/")):
        draft.guesses.append("The collected static files are in git, so no build collects them.")
    elif not any("collectstatic" in command for command in draft.build):
        draft.build.append(f"{manage} collectstatic --noinput")
    offline = django.find_setting("COMPRESS_OFFLINE")
    if offline and read_constant(offline) != "False":
        draft.build.append(f"{manage} compress --force")
    url = values.get("STATIC_URL", "").strip("/")
    if any(_IN_A_BUCKET.search(module.text) for module in django.settings):
        return
    if folder.startswith(f"{ROOT}/") and re.fullmatch(r"\w[\w/-]*", url):
        draft.static[f"/{url}/"] = folder.removeprefix(f"{ROOT}/")
    elif draft.dockerfile and _is_absolute_in_image(folder, url):
        draft.static[f"/{url}/"] = folder
    else:
        draft.guesses.append("STATIC_ROOT or STATIC_URL is unclear, or outside the project. Fill in [app.static].")


def _is_absolute_in_image(folder: str, url: str) -> bool:
    """A path that climbs out of the project's directory still begins as `ROOT` does, and is unknown."""
    return folder.split("/")[1] not in ("", ROOT.split("/")[1]) and bool(re.fullmatch(r"\w[\w/-]*", url))
