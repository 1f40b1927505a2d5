"""Watches the process while the application loads, and finds the application's objects afterwards."""

from __future__ import annotations

import gc
import linecache
import os
import re
import sys
from types import FrameType
from typing import Any
from urllib.parse import unquote

from .facts import RELAYED_PORTS_VARIABLE, ReleaseFacts, ReleaseProbeRequest, VariableFact
from .project_files import is_image

_READERS = re.compile(
    r"os|_?collections.*|environs?|decouple|starlette|configurations|dj_\w+|django_\w*(url|heroku)|env\w+"
)
"""The packages that read a variable on behalf of their caller."""
_PUBLIC = (
    *("_", "HOME", "PWD", "OLDPWD", "USER", "LOGNAME", "VIRTUAL_ENV", "PYTHONPATH", "DJANGO_SETTINGS_MODULE"),
    RELAYED_PORTS_VARIABLE,
)
_STANDARD_LIBRARY = os.path.dirname(os.__file__) + "/"
_INSTALLED = re.compile(r"/(site|dist)-packages/|/sitecustomize\.py$")


class BeganToServe(BaseException):
    """Stops a script that opens its port while it is imported."""


class LoadedProcess:
    """The state that all questions share.  `given` has the variables of the sandbox, before any code has run."""

    def __init__(self, request: ReleaseProbeRequest, given: dict[str, str]) -> None:
        self.request = request
        self.given = given
        self.facts = ReleaseFacts()
        self.facts.given_names = [name for name, value in given.items() if value]
        self.settings: dict[str, Any] = {}
        """The values of Django's, Flask's and pydantic's settings.  A nested name has dots."""
        self.constants: dict[str, Any] = {}
        """The values that the project defines, but may not use."""
        self.lost_modules: list[dict[str, Any]] = []
        """The globals of scripts and of failed imports, which `sys.modules` lacks."""
        self.unset: list[str] = []
        self.sqlite_files: list[str] = []
        self.made_folders: list[str] = []
        self.written_files: list[str] = []
        self._objects: dict[type, list[Any]] = {}
        self.facts.is_image = is_image(request.archive)
        self._root = given["PWD"] if self.facts.is_image else os.path.dirname(given["VIRTUAL_ENV"])

    def watch_load(self) -> None:
        """Record from now on which variables are read, and which files are made."""
        kind: Any = type(os.environ)
        read = kind.__getitem__

        def read_and_record(environment: Any, name: Any) -> Any:
            value = None
            try:
                value = read(environment, name)
                return value
            finally:
                if isinstance(name, str):
                    self._record_read(name, sys._getframe(1), is_set=value is not None)

        kind.__getitem__ = read_and_record
        sys.addaudithook(self._record_event)

    def _record_read(self, name: str, frame: FrameType | None, *, is_set: bool) -> None:
        if not is_set:
            self.unset.append(name)
        while frame and _READERS.fullmatch(str(frame.f_globals.get("__name__")).partition(".")[0]):
            if frame.f_code.co_name in ("__iter__", "copy", "setdefault"):
                return
            if self.is_own_file(frame.f_code.co_filename):
                break
            frame = frame.f_back
        if frame and self.is_own_file(frame.f_code.co_filename):
            variable = VariableFact(name, is_set, self._find_assigned_setting(frame))
            if variable not in self.facts.variables:
                self.facts.variables.append(variable)

    def _find_assigned_setting(self, frame: FrameType | None) -> str:
        """Return the setting in whose assignment this frame or a caller is."""
        while frame and self.is_own_file(frame.f_code.co_filename):
            lines = linecache.getlines(frame.f_code.co_filename)[: frame.f_lineno]
            for count in range(1, min(len(lines), 20) + 1):
                if match := re.match(
                    r"""\s*(?:[\w.]+\[["']|\w+\.)?([A-Z_]+|secret_key)\b[^=(]*=(?!=)""", lines[-count]
                ):
                    above = "".join(lines[-count:-1])
                    if count == 1 or sum(map(above.count, "([{")) > sum(map(above.count, ")]}")):
                        return match[1].upper()
                    break
            frame = frame.f_back
        return ""

    def _record_event(self, event: str, details: tuple[Any, ...]) -> None:
        if event == "sqlite3.connect" and not re.search(r"memory|^$", str(details[0])):
            self.sqlite_files.append(str(details[0]))
        elif event == "open" and details[2] & (os.O_WRONLY | os.O_RDWR):
            self.written_files.append(str(details[0]))
        elif event == "os.mkdir":
            self.made_folders.append(str(details[0]))
        elif event == "socket.bind" and isinstance(details[1], tuple) and str(details[1][1]) == self.given.get("PORT"):
            raise BeganToServe

    def is_own_file(self, path: str) -> bool:
        """Whether the file belongs to the project, and not to a package that it needs."""
        if self.facts.is_image:
            # An image may have its code anywhere, and its Python inside the working directory.
            is_inside = not path.startswith(_STANDARD_LIBRARY) and not _INSTALLED.search(path)
        else:
            is_inside = os.path.abspath(path).startswith(f"{self._root}/") and "/.venv/" not in path
        # A compiled package names its sources by relative paths.
        return is_inside and os.path.isfile(path)

    def list_own_modules(self) -> dict[str, dict[str, Any]]:
        """Return the globals of the project's modules.  It does not wake a lazy module."""
        namespaces = [
            vars(module) for module in list(sys.modules.values()) if type(module) is type(sys)
        ] + self.lost_modules
        return {names["__name__"]: names for names in namespaces if self.is_own_file(names.get("__file__") or "")}

    def index_objects(self) -> None:
        """Note all objects.  This also finds those that a wrapper, a factory or a failed import hides."""
        gc.unfreeze()
        for instance in gc.get_objects():
            # A metaclass can make its classes unhashable.
            metaclass: Any = type(type(instance))
            if metaclass.__hash__ is type.__hash__:
                self._objects.setdefault(type(instance), []).append(instance)

    def find_instances(self, module: str, name: str) -> list[Any]:
        """Return the objects of a library's class.  It imports nothing."""
        wanted = find_class(module, name)
        kinds = (kind for kind in self._objects if wanted is not None and type.__subclasscheck__(wanted, kind))
        return [instance for kind in kinds for instance in self._objects[kind]]

    def shorten_path(self, path: str) -> str:
        """Return a path of the release as seen from the project's directory."""
        path = os.path.abspath(path)
        return os.path.relpath(path, self.given["PWD"]) if f"{path}/".startswith(f"{self._root}/") else path

    def describe_error(self, error: BaseException) -> str:
        """Return the error in one line, with the name of each variable or secret setting in place of its value."""
        text = re.sub(r"\[type=.*|For further information.*|\[(SQL|parameters): (?s:.*)", "", str(error))
        named = {**self.constants, **self.settings}.items()
        hidden = [(name, value) for name, value in named if re.search(r"(?i)secret|pass|key|token", name)]
        hidden += [variable for variable in (*self.given.items(), *os.environ.items()) if variable[0] not in _PUBLIC]
        values = {value: name for name, value in hidden if type(value) is str and len(value) > 3}
        for value, name in list(values.items()):
            password = re.findall(r"://[^:]*:(.+)@|$", value)[0]
            # A parser cuts a password at a character that is not escaped, and then quotes the piece.
            pieces = [password, *re.findall(r"[^/?#@:]{3,}", password)]
            values.update(dict.fromkeys([repr(value)[1:-1], *pieces, *map(unquote, pieces)], name))
            values.update(dict.fromkeys(re.findall(r"[\w+=-]{16,}", value), name))
        pattern = "|".join(map(re.escape, sorted(filter(None, values), key=len, reverse=True)))
        text = re.sub(pattern, lambda match: f"${values[match[0]]}", re.sub(r"://\S*@", "://", text))
        return f"{type(error).__name__}: {' '.join(text.split())}"[:300].rstrip(". :")


def find_class(module: str, name: str) -> Any:
    """Return a library's class if the application has imported it, or else None."""
    return vars(sys.modules[module]).get(name) if sys.modules.get(module) else None


def find_django_settings() -> Any:
    """Return Django's settings if they have loaded, or else None."""
    settings = find_class("django.conf", "settings")
    return settings if settings is not None and settings.configured else None


def list_django_models() -> list[Any]:
    """Return the models, if Django has come that far."""
    apps = find_class("django.apps", "apps")
    return list(apps.get_models()) if apps is not None and apps.models_ready else []
