"""Writes a file without a name into each folder in which the application keeps files."""

from __future__ import annotations

import ast
import os
import re
import sys
import tempfile
from importlib import import_module
from pathlib import Path
from typing import Any

from .facts import FolderFact
from .loaded_process import LoadedProcess, list_django_models

_FOLDER = re.compile(
    r"(?i)(.*[_.])?(upload\w*|media|storage|attachments?|session_file)[_.](folder|dir|directory|dest|root|path)"
)
_ANY_FOLDER = re.compile(r"(?i)(?!.*(static|template|locale|fixture)).+_(folder|dir|directory)")
_UPLOAD_HELPERS = {"UploadFile", "FileField", "secure_filename", "FileSystemStorage"}
_STORAGE_SETTINGS = ("STORAGES", "DEFAULT_FILE_STORAGE", "STATICFILES_STORAGE")


def ask_folders(process: LoadedProcess) -> None:
    """Note whether each folder takes a file."""
    if process.facts.framework == "django":
        _ask_django_storages(process)
    else:
        _ask_named_folders(process)
    is_named = process.facts.folders or any(subject.startswith("uploads") for subject in process.facts.unasked)
    if not is_named and any(_UPLOAD_HELPERS & {*names} for names in process.list_own_modules().values()):
        process.facts.unasked.append("uploads: the code seems to accept them, but no setting names their folder")
    _ask_missing_folders(process)


def _ask_missing_folders(process: LoadedProcess) -> None:
    """A folder of the release that neither git nor the build has made is one that the application means to make."""
    for name, value in process.settings.items():
        if _ANY_FOLDER.fullmatch(name) and isinstance(value, (str, Path)) and os.path.isabs(value):
            is_in_release = not os.path.isabs(process.shorten_path(str(value)))
            if is_in_release and not os.path.exists(value) and not _takes_file(str(value)):
                _try_folder(process, name, str(value), is_used=False)


def _ask_named_folders(process: LoadedProcess) -> None:
    for name, value in {**process.constants, **process.settings}.items():
        if _FOLDER.fullmatch(name) and isinstance(value, (str, Path)) and value and "://" not in str(value):
            # The value may also be a prefix in a bucket, or a part of a URL.
            is_used = name in process.settings and "upload" in name.lower() and not name.lower().endswith("path")
            _try_folder(
                process, name, str(value), is_used=is_used and not {"boto3", "minio", "cloudinary"} & {*sys.modules}
            )


def _ask_django_storages(process: LoadedProcess) -> None:
    module = import_module("django.core.files.storage")
    own = process.list_own_modules()
    has_root = bool(process.settings["MEDIA_ROOT"])
    fields = [field for model in list_django_models() for field in model._meta.fields if hasattr(field, "storage")]
    # A package may bring a file field that the project never fills.
    storages = [(field.storage, str(field), has_root or field.model.__module__ in own) for field in fields]
    is_imported = any(value is module.default_storage for names in own.values() for value in names.values())
    is_overridden = import_module("django.conf").settings.is_overridden
    process.facts.storage_settings = [name for name in _STORAGE_SETTINGS if is_overridden(name)]
    if is_imported or has_root:
        storages.append((module.default_storage, "", is_imported))
    # Beside a bucket as the default storage, such a call is usually the branch for development.
    if issubclass(_find_class(module.default_storage), module.FileSystemStorage):
        callers = [name for name, names in own.items() if _calls_file_system_storage(names)]
        users = [f"FileSystemStorage() in {name}, where you need default_storage" for name in callers]
        storages += [(module.default_storage, user, True) for user in users]
    for storage, field, is_used in sorted(storages, key=lambda entry: not entry[2]):
        kind = _find_class(storage)
        if issubclass(kind, module.FileSystemStorage):
            name = "MEDIA_ROOT" if storage is module.default_storage else f"the storage of {field}"
            _try_folder(process, name, storage.location, is_used=is_used, user=field or "default_storage")
        elif is_used:
            process.facts.unasked.append(f"uploads: no file was sent to {kind.__name__}")
    for alias, cache in process.settings["CACHES"].items():
        if cache["BACKEND"].endswith(".FileBasedCache") and not _takes_file(cache["LOCATION"]):
            _try_folder(process, f'CACHES["{alias}"]["LOCATION"]', cache["LOCATION"], is_used=False)


def _find_class(storage: object) -> type:
    """The default storage is made at its first use.  One that STORAGES lacks must not hide the fields' own."""
    try:
        return storage.__class__
    except import_module("django.core.exceptions").ImproperlyConfigured:
        return type(storage)


def _calls_file_system_storage(names: dict[str, Any]) -> bool:
    """Whether a module makes one without arguments, which writes into MEDIA_ROOT."""
    file = names.get("__file__") or ""
    if "FileSystemStorage" not in names or not file.endswith(".py"):
        return False
    return any(
        isinstance(node, ast.Call)
        and getattr(node.func, "id", "") == "FileSystemStorage"
        and not (node.args or node.keywords)
        for node in ast.walk(ast.parse(Path(file).read_bytes()))
    )


def _try_folder(process: LoadedProcess, setting: str, path: str, *, is_used: bool, user: str = "") -> None:
    shown = process.shorten_path(path)
    if all(folder.path != shown for folder in process.facts.folders):
        has_code = os.path.exists(f"{path}/__init__.py") or os.path.exists(f"{path}/manage.py")
        process.facts.folders.append(FolderFact(setting, shown, _takes_file(path), is_used, has_code=has_code))
    users = next(folder.users for folder in process.facts.folders if folder.path == shown)
    if is_used and user and user not in users:
        users.append(user)


def _takes_file(path: str) -> bool:
    """A missing folder counts if it can be made."""
    folder = Path(os.path.realpath(path))
    try:
        with tempfile.TemporaryFile(
            dir=next(parent for parent in (folder, *folder.parents) if parent.exists())
        ) as file:
            file.write(b"x")
    except OSError:
        return False
    return True
