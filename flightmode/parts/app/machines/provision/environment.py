"""Builds the application's environment from the user's secrets and Flightmode's own variables."""

import io
import re
from collections.abc import Container, Mapping
from pathlib import Path
from typing import Final

from dotenv.parser import Binding, parse_stream

from flightmode.config import Config
from flightmode.config.rules.environment_rules import VARIABLE
from flightmode.config.rules.uploads_rules import list_upload_variables
from flightmode.errors import AppSecretsWrong
from flightmode.model.app.app_environment_placeholders import fill_placeholders
from flightmode.model.text.text_file import decode_text_file
from flightmode.parts.app.machines.provision.secret_references import (
    escape_references,
    expand_references,
    find_reference_problem,
)
from flightmode.parts.app.uploads.access import build_upload_variables
from flightmode.parts.cache.provision.credentials import cache_url, queue_url
from flightmode.pki.private_files import check_private
from flightmode.provision.credentials.app_login_passwords import build_database_url
from flightmode.shell_template import sh

_LONGEST_BYTES: Final = 128 * 1024 - 1
"""Linux starts no program with a longer NAME=value (execve(2), MAX_ARG_STRLEN)."""


def build_app_environment(config: Config, home: Path, secrets_text: str | None = None) -> dict[str, str]:
    """Return the variables for all of the user's code.  `home` holds flightmode.toml.

    `secrets_text` stands in for the secrets file.  Raises AppSecretsWrong, FileMissing, FileUnsafe.
    """
    ours = _build_flightmode_variables(config, home) | build_upload_variables(config, home)
    return {**_build_defaults(config, home), **read_app_secrets(config, home, text=secrets_text), **ours}


def list_reserved_variables(config: Config) -> tuple[str, ...]:
    """Return the variables that Flightmode sets, and that no secret may replace."""
    of_cache = () if config.cache.memory_mb is None else ("CACHE_URL",)
    return ("PORT", "DATABASE_URL", *of_cache, *list_upload_variables(config))


def _build_defaults(config: Config, home: Path) -> dict[str, str]:
    """Return the variables that the user may override.  The user's `QUEUE_URL` may name another service."""
    return {} if config.cache.memory_mb is None else {"QUEUE_URL": queue_url(config, home)}


def _build_flightmode_variables(config: Config, home: Path) -> dict[str, str]:
    """Return the variables that Flightmode sets, with those of [app.environment]."""
    ours = {
        "PORT": str(config.entry.port),
        "DATABASE_URL": build_database_url(config, home, config.app.database),
        **({} if config.cache.memory_mb is None else {"CACHE_URL": cache_url(config, home)}),
    }
    return ours | fill_placeholders(config.app.environment, _build_defaults(config, home) | ours)


def read_app_secrets(config: Config, home: Path, *, text: str | None = None) -> dict[str, str]:
    """Read `app.secrets_file` as python-dotenv does, where `${NAME}` is a variable of an earlier line.

    An error names the line and never quotes it, because any part of it may be a secret.
    `text` stands in for the file's content.
    """
    if config.app.secrets_file is None:
        return {}
    path = home / config.app.secrets_file
    secrets = dict[str, str]()
    reserved = list_reserved_variables(config)
    set_elsewhere = {*reserved, *config.app.environment, *(() if config.cache.memory_mb is None else ("QUEUE_URL",))}
    for written in parse_stream(io.StringIO(_read_secrets_file(path) if text is None else text)):
        line = f"line {_binding_line_number(written)}"
        binding = written._replace(value=written.value and expand_references(written.value, secrets))
        if binding.key in config.app.environment:
            problem = f"sets {binding.key}, and so does [app.environment]: remove one of them"
            raise _build_secrets_error(path, f"{line} {problem}")
        if problem := _find_binding_problem(binding, reserved):
            raise _build_secrets_error(path, f"{line} {problem}")
        if problem := find_reference_problem(written.value or "", secrets, set_elsewhere):
            raise _build_secrets_error(path, f"{line} ({binding.key}) {problem}")
        if binding.key is not None and binding.value is not None:
            secrets[binding.key] = binding.value
    return secrets


def _read_secrets_file(path: Path) -> str:
    if not path.exists():
        text = (
            f"app.secrets_file: {path} is missing. If your machines already run the application, restore the file: "
            "see docs/how-to/lost-directory.md.\n"
            "For a new application, create it with mode 0600, and add NAME=value lines"
        )
        raise AppSecretsWrong(text, hint=sh(t"ls -l {path.parent}"))
    check_private(path)
    try:
        return decode_text_file(path.read_bytes())
    except ValueError as failure:
        raise _build_secrets_error(path, str(failure)) from None


def _find_binding_problem(binding: Binding, reserved: Container[str]) -> str:
    """Say what is wrong with a line, or nothing."""
    if binding.error or (binding.key is not None and binding.value is None):
        return "is not NAME=value. Close each quote, and put a value of several lines in quotes"
    if binding.key is None or binding.value is None:
        return ""
    if not VARIABLE.fullmatch(binding.key):
        return "has no valid name: use letters, digits and _, and begin with a letter"
    if binding.key in reserved:
        return f"sets {binding.key}, which Flightmode sets itself: remove the line, or rename it"
    if len(f"{binding.key}={binding.value}".encode()) > _LONGEST_BYTES:
        return "has a value of more than 128 kB, which Linux passes to no program"
    if any(map(_is_unicode_noncharacter, binding.value)):
        return "has a Unicode noncharacter, which systemd refuses: encode the value in base64"
    return ""


def _is_unicode_noncharacter(character: str) -> bool:
    return "\ufdd0" <= character <= "\ufdef" or ord(character) & 0xFFFE == 0xFFFE


def _binding_line_number(binding: Binding) -> int:
    """The parser counts from the blank lines before a binding."""
    text = binding.original.string
    return binding.original.line + text[: len(text) - len(text.lstrip())].count("\n")


def _build_secrets_error(path: Path, text: str) -> AppSecretsWrong:
    return AppSecretsWrong(f"app.secrets_file: {path}: {text}", hint=sh(t"sensible-editor {path}"))


def render_environment_file(variables: Mapping[str, str]) -> bytes:
    """Render the variables for `EnvironmentFile=`.  Sorted, so that a new order restarts nothing."""
    lines = (render_environment_line(name, variables[name]) for name in sorted(variables))
    return "".join(("# Made by `flightmode provision`.\n", *lines)).encode()


def render_environment_line(name: str, value: str) -> str:
    """Between double quotes, only these four characters are special, and line breaks stay (systemd.exec(5))."""
    escaped = re.sub(r'["\\`$]', r"\\\g<0>", value)
    return f'{name}="{escaped}"\n'


def parse_environment_file(environment: bytes) -> dict[str, str]:
    """Return the variables of a `render_environment_file`.  The values keep their escapes."""
    return dict(re.findall(r'(?ms)^(\w+)="((?:\\.|[^"\\])*)"$', environment.decode()))


def recover_secrets_file(environment: bytes, config: Config, home: Path) -> str:
    """Return the text of a secrets file from a machine's `render_environment_file`, for `regain`."""
    ours = {*_build_flightmode_variables(config, home), *list_upload_variables(config)}
    defaults = _build_defaults(config, home)
    lines = []
    for name, value in parse_environment_file(environment).items():
        # python-dotenv has the same escapes for quotes and backslashes, and none for these two.
        plain = re.sub(r"\\(.)", lambda escape: escape[1] if escape[1] in "`$" else escape[0], value)
        is_ours = name in ours or defaults.get(name) == plain
        if not is_ours:
            lines.append(f'{name}="{escape_references(plain)}"\n'.replace("\r", "\\r"))
    return "".join(lines)
