"""Reads the scripts and the supervisor's settings through which a command starts the server.  It runs none of them."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from .project_files import list_files

SETTINGS_VARIABLE = "DJANGO_SETTINGS_MODULE"
_LARGEST_BYTES = 2**16
_MOST_FILES = 100
_SUPERVISORS_FILES = {
    "supervisord": ("supervisord.conf", "supervisor/**/*.conf", "supervisor.d/*", "supervisord.d/*"),
    "/init": ("cont-init.d/*", "services.d/*/run", "s6-overlay/s6-rc.d/*/run", "s6-overlay/s6-rc.d/*/up"),
}
"""The files under /etc that these programs read by default."""
_WRITES_SETTINGS = re.compile(
    r"(\b(cp|mv|ln|tee|sed +-\w*i\S*) .*|> *\S*)(\.py|\.env|\.ya?ml|\.toml|\.ini|\.json|\.cfg|secret\w*|key)\b"
    r"|\bpython[\d.]* +\S*(conf|setting|secret|env)[^\s/]*\.py"
)
_LOADS_VARIABLES = re.compile(
    r"--settings\b|--env-file|(?<![\w.])(source|\.|cat|grep) .*\benv\b"
    r"|\b(envdir|dotenv|chamber|sops|vault|envconsul|berglas|doppler|infisical|op run|honcho|foreman|pipenv)\b"
)
_CHOOSES_SETTINGS = re.compile(rf"""(?m)^(?:export +|env *= *|environment *=.*){SETTINGS_VARIABLE}=["']?([\w.]+)""")
_MAKES_APPLICATION = re.compile(r"\bget_[wa]sgi_application\(")


def read_script(word: str) -> str:
    """Return the shell script or settings file that a word names, without comments.  Empty if it names neither."""
    with suppress(OSError, ValueError):
        path = word if os.path.isfile(word) else shutil.which(word)
        if path and os.path.getsize(path) <= _LARGEST_BYTES:
            text = Path(path).read_text()
            if path.endswith((".sh", ".conf", ".ini")) or re.match(r"#!.*sh\b", text):
                return re.sub(r"(?m)^\s*[#;](?!;).*", "", text)
    return ""


def read_start_text(command: str) -> str:
    """Return the command, and the text of each script or settings file that it names, recursively."""
    texts = [command]
    seen: set[str] = set()
    for text in texts:
        words = re.findall(r"[\w./-]+", text)
        for program, patterns in _SUPERVISORS_FILES.items():
            if any(word == program or word.endswith(f"/{program}") for word in words):
                words += [str(path) for pattern in patterns for path in Path("/etc").glob(pattern)]
        for word in words:
            # The scripts of the system's own programs say nothing about the application.
            is_own = "/" in word or "." in word or not (shutil.which(word) or "").startswith(("/bin", "/usr/bin"))
            if word not in seen and len(texts) < _MOST_FILES and is_own and (script := read_script(word)):
                texts.append(script)
            seen.add(word)
    return "\n".join(texts)


def writes_settings(start_text: str) -> bool:
    """Whether the start seems to write a file that the application may read."""
    return bool(_WRITES_SETTINGS.search(start_text))


def find_chosen_settings(start_text: str) -> str:
    """Return Django's settings module, if the start sets exactly one unconditionally, judged by indentation."""
    modules = set(_CHOOSES_SETTINGS.findall(start_text))
    return modules.pop() if len(modules) == 1 else ""


def may_change_variables(start_text: str, names: Iterable[str], loaded: Mapping[str, str]) -> bool:
    """Whether the start may give one of these variables another value than the one in `loaded`."""
    if _LOADS_VARIABLES.search(start_text):
        return True
    for name in names:
        values = re.findall(rf"""\b{re.escape(name)}:?=["']?([^\s"',;}}]*)""", start_text)
        if any(value != loaded.get(name) for value in values):
            return True
    return False


def find_django_module() -> Path | None:
    """Return the project's wsgi.py or asgi.py, unless it has several.  manage.py may load other settings."""
    files = []
    for file in map(Path, list_files(os.getcwd())):
        with suppress(OSError, ValueError):
            if file.name in ("wsgi.py", "asgi.py") and _MAKES_APPLICATION.search(file.read_text()):
                files.append(file)
    return max(files) if len({file.parent for file in files}) == 1 else None
