"""Turns the user's variables into an edit of flightmode.toml and of the secrets file, and saves or undoes it.

No error here quotes a value.
"""

import re
import stat
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from flightmode.config import Config, parse_config
from flightmode.config.derived.cache_eviction import choose_eviction
from flightmode.config.rules.environment_rules import VARIABLE
from flightmode.config.string_patterns import LINE
from flightmode.config.text.environment_edit import edit_environment, set_secrets_file
from flightmode.errors import AppSecretsWrong, ConfigInvalid, DirectoryUnwritable, RequestWrong
from flightmode.model.app.app_environment_placeholders import PLACEHOLDER
from flightmode.model.app.app_paths import SECRETS_FILE
from flightmode.model.text.text_file import decode_text_file
from flightmode.operations.local.cluster_dir import ClusterDir, read_config_text
from flightmode.parts.app.deploy.variables.secrets_text import edit_secrets_text
from flightmode.parts.app.machines.provision.environment import list_reserved_variables, read_app_secrets
from flightmode.parts.app.project.draft.value_kinds import contains_secret, is_secret
from flightmode.process import durable_write
from flightmode.shell_template import sh

_HELP: Final = "flightmode env set --help"


@dataclass(frozen=True, slots=True)
class VariableRequest:
    """What the user has asked for."""

    plain: Mapping[str, str] = field(default_factory=dict, repr=False)
    secrets: Mapping[str, str] = field(default_factory=dict, repr=False)
    unset: tuple[str, ...] = ()
    is_not_secret: bool = False
    """Whether the user has confirmed that the plain variables are not secrets."""

    @property
    def names(self) -> tuple[str, ...]:
        return (*self.plain, *self.secrets, *self.unset)


@dataclass(frozen=True, slots=True)
class _FileEdit:
    path: Path
    before: bytes | None = field(repr=False)
    """None: the file is new."""
    after: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class VariableEdit:
    """A valid edit of the owner's files, which is not saved yet."""

    request: VariableRequest
    before: ClusterDir
    after: ClusterDir
    secrets_text: str = field(repr=False)
    files: tuple[_FileEdit, ...]
    """It includes an unchanged file, because the machines get the values that were read from it."""

    @property
    def _changed_files(self) -> list[_FileEdit]:
        return [file for file in self.files if file.after != file.before]

    def edit_toml(self, text: str) -> str:
        """Make the edit in the text of the owner's or a machine's flightmode.toml.  Raises ValueError."""
        return _edit_toml(text, self.request)

    def save(self) -> None:
        """Write the owner's files, or else leave both as they were.  Raises DirectoryUnwritable, RequestWrong."""
        for file in self.files:
            if _read_if_present(file.path) != file.before:
                raise RequestWrong(f"{file.path} was edited during this command. Repeat the command", hint=_HELP)
        try:
            for file in self._changed_files:
                _write_file(file.path, file.after)
        except DirectoryUnwritable:
            self.undo()
            raise

    def undo(self) -> list[Path]:
        """Restore the owner's files.  Return those that somebody has edited since, which stay as they are."""
        edited = []
        for file in reversed(self._changed_files):
            content = _read_if_present(file.path)
            if content == file.after:
                _write_file(file.path, file.before)
            elif content != file.before:
                edited.append(file.path)
        return edited


def require_settable_names(config: Config, names: Collection[str]) -> None:
    """Raise RequestWrong unless the user may give these variables any value."""
    for name in names:
        if not VARIABLE.fullmatch(name):
            # It may be a value that was typed in the place of a name.
            raise _build_refusal("a name must begin with a letter, and have only letters, digits and _")
        if name in list_reserved_variables(config):
            raise _build_refusal(f"Flightmode sets {name} itself")


def prepare_edit(cluster_dir: ClusterDir, request: VariableRequest) -> VariableEdit:
    """Edit the owner's files in memory.  Raises RequestWrong, and like `read_app_secrets`."""
    config = cluster_dir.config
    # [app.environment] may change the scheme of DATABASE_URL, and its own rules judge that.
    plain_names = [name for name in (*request.plain, *request.unset) if name != "DATABASE_URL"]
    require_settable_names(config, (*plain_names, *request.secrets))
    _refuse_wrong_values(request, read_app_secrets(config, cluster_dir.home))
    toml_before = cluster_dir.path.read_bytes()
    toml_after, after = _edit_config(cluster_dir, request)
    files = [_build_file_edit(cluster_dir.path, toml_before, toml_after)]
    secrets_text = ""
    if (path := after.config.app.secrets_file) is not None:
        secrets_before = _read_if_present(path)
        if config.app.secrets_file is None and secrets_before is not None:
            text = f'{path} exists, but [app] does not name it. Add secrets_file = "{SECRETS_FILE}" and provision'
            raise _build_refusal(f"{text}, or remove that file")
        changes = {**dict.fromkeys((*request.plain, *request.unset)), **request.secrets}
        secrets_text = edit_secrets_text(decode_text_file(secrets_before or b""), changes)
        # First, so that flightmode.toml never names a missing file.
        files.insert(0, _build_file_edit(path, secrets_before, secrets_text))
    try:
        read_app_secrets(after.config, after.home, text=secrets_text)
    except AppSecretsWrong as failure:
        raise _build_refusal(f"this change would make the secrets file invalid: {failure.message}") from None
    return VariableEdit(request, cluster_dir, after, secrets_text, tuple(files))


def _refuse_wrong_values(request: VariableRequest, secret_names: Collection[str]) -> None:
    for name, value in (*request.plain.items(), *request.secrets.items()):
        if re.search("[\0\ud800-\udfff]", value):
            raise _build_refusal(f"the value of {name} is not text in UTF-8: encode it in base64")
    for name, value in request.plain.items():
        as_secret = sh(t"flightmode env set --secret {name}")
        if re.fullmatch(LINE, value) is None:
            text = f"the value of {name} has a line break or another control character, which only a secret may have"
            raise RequestWrong(text, hint=as_secret, changed_nothing=True)
        if request.is_not_secret or name == "DATABASE_URL":
            continue
        if name in secret_names or _looks_secret(name, value):
            raise RequestWrong(
                f"{name} {'is' if name in secret_names else 'looks like'} a secret, and NAME=value would write it into "
                "flightmode.toml, which goes into git and to every machine. If it is not a secret, add --not-secret",
                hint=as_secret,
                changed_nothing=True,
            )


def _looks_secret(name: str, value: str) -> bool:
    """`DB_PASSWORD={database.password}` does not contain the password itself."""
    if PLACEHOLDER.search(value):
        return contains_secret(PLACEHOLDER.sub("$PART", value))
    return bool(value) and is_secret(name, value)


def _edit_config(cluster_dir: ClusterDir, request: VariableRequest) -> tuple[str, ClusterDir]:
    path = cluster_dir.path
    try:
        text = _edit_toml(read_config_text(path), request)
        config = parse_config(text, base=cluster_dir.home, name=str(path))
    except ConfigInvalid as failure:
        raise _build_refusal("\n".join((f"this change would make {path} invalid:", *failure.problems))) from None
    except ValueError as failure:
        raise _build_refusal(f"{path} can't be edited: {failure}. Edit it yourself, and provision") from None
    if config.cache.memory_mb is not None and choose_eviction(config) != choose_eviction(cluster_dir.config):
        raise RequestWrong(
            f"this change would restart the cache with `cache.eviction` {choose_eviction(config)}. "
            "Make it in [app.environment], and run `flightmode provision`",
            hint=sh(t"sensible-editor {path}"),
            changed_nothing=True,
        )
    return text, replace(cluster_dir, config=config)


def _edit_toml(text: str, request: VariableRequest) -> str:
    text = edit_environment(text, {**dict.fromkeys((*request.secrets, *request.unset)), **request.plain})
    return set_secrets_file(text, SECRETS_FILE) if request.secrets else text


def _build_file_edit(path: Path, before: bytes | None, text: str) -> _FileEdit:
    """Preserve a symbolic link, and CRLF line endings."""
    if before is not None and decode_text_file(before) == text:
        return _FileEdit(path.resolve(), before, before)
    line_end = "\r\n" if b"\r\n" in (before or b"") else "\n"
    return _FileEdit(path.resolve(), before, text.replace("\n", line_end).encode())


def _read_if_present(path: Path) -> bytes | None:
    return path.read_bytes() if path.exists() else None


def _write_file(path: Path, content: bytes | None) -> None:
    try:
        if content is None:
            durable_write.remove_file(path)
        else:
            durable_write.write_file(path, content, stat.S_IMODE(path.stat().st_mode) if path.exists() else 0o600)
    except OSError as failure:
        text = f"{path} can't be written: {failure.strerror}"
        raise DirectoryUnwritable(text, hint=sh(t"ls -ld {path.parent}")) from None


def _build_refusal(text: str) -> RequestWrong:
    return RequestWrong(text, hint=_HELP, changed_nothing=True)
