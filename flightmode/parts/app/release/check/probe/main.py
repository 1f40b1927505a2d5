"""The probe's entry point.  It loads the application in a child, whose output is discarded: it may hold secrets."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

from .entrypoint import follow_start, may_run_entrypoint
from .facts import MARK, READ_ONLY_OPTION, ReleaseFacts, ReleaseProbeRequest
from .server_command import ProbeScript, find_shell
from .start_files import (
    SETTINGS_VARIABLE,
    find_chosen_settings,
    find_django_module,
    may_change_variables,
    read_start_text,
    writes_settings,
)
from .variable_names import find_address_part

_CHILD = "--child"
_SERVERS_CHILD = "--servers-child"
"""A child that runs in the server's own Python already."""


def main() -> None:
    """Print the facts for the request in the first argument."""
    if sys.argv[1] in (_CHILD, _SERVERS_CHILD):
        _answer_as_child(Path(sys.argv[2]), sys.argv[3:])
    request = ReleaseProbeRequest(**json.loads(sys.argv[1]))
    facts = _collect_facts(request)
    facts["needs_entrypoint"] = not request.runs_entrypoint and may_run_entrypoint(request)
    # The ENTRYPOINT's output may lack its last line break.
    print(f"\n{MARK}{json.dumps(facts)}")


def _answer_as_child(folder: Path, words: list[str]) -> None:
    # Only the child pays for these imports.
    from .ask_application import ask_application
    from .loaded_process import LoadedProcess

    request, given, start_text = json.loads((folder / "request").read_text())
    process = LoadedProcess(ReleaseProbeRequest(**request), given)
    if process.facts.is_image and sys.argv[1] == _CHILD:
        python = _find_servers_python(words[0])
        if python != sys.executable:
            os.execv(python, [python, sys.argv[0], _SERVERS_CHILD, *sys.argv[2:]])
    ask_application(process, words)
    process.facts.are_storages_exact = _are_storages_exact(process.facts, start_text)
    (folder / "facts").write_text(json.dumps(asdict(process.facts)))
    # The application's threads and exit handlers could wait for ever.
    os._exit(0)


def _are_storages_exact(facts: ReleaseFacts, start_text: str) -> bool:
    names = [variable.name for variable in facts.variables if not find_address_part(variable.name)]
    names += [SETTINGS_VARIABLE, "DJANGO_CONFIGURATION"]
    may_differ = writes_settings(start_text) or may_change_variables(start_text, names, os.environ)
    return facts.framework == "django" and not may_differ


def _find_servers_python(program: str) -> str:
    """Return the Python that would run the program.  In an image, the first one on PATH may lack the packages."""
    # `uv run` and `poetry run` find a program in the project's environment.
    path = shutil.which(program) or shutil.which(program, path=".venv/bin")
    if path is None:
        return sys.executable
    if re.fullmatch(r"python[\d.]*", Path(path).name):
        return os.path.abspath(path)
    with open(path, "rb") as file:
        named = re.match(rb"#! *(?:\S*/env +)?(\S*python[\d.]*)\s", file.readline(500))
    return (named and shutil.which(os.fsdecode(named[1]))) or sys.executable


def _collect_facts(request: ReleaseProbeRequest) -> dict[str, Any]:
    """Load the application.  While a variable is missing, load it again with a stand-in, so one deploy finds all."""
    last_start_s = time.monotonic() + request.load_s
    stand_ins: dict[str, str] = {}
    facts = _load_in_child(request, stand_ins)
    while time.monotonic() < last_start_s:
        new_names = [name for name in facts["missing"] if name not in stand_ins]
        if not new_names:
            break
        more_stand_ins = {**stand_ins, **{name: _choose_stand_in(name, request) for name in new_names}}
        new_facts = _load_in_child(request, more_stand_ins)
        if new_facts["load_error"] == facts["load_error"]:
            break
        facts = new_facts
        stand_ins = more_stand_ins
    facts["missing"] = list(stand_ins)
    may_be_random = [key for key in facts["keys"] if not key["variable"] and key["flaw"] in ("", "short")]
    if request.is_alone and may_be_random and time.monotonic() < last_start_s:
        second_digests = {key["setting"]: key["digests"] for key in _load_in_child(request, stand_ins)["keys"]}
        for key in may_be_random:
            key["digests"] += second_digests.get(key["setting"], [])
    return facts


def _choose_stand_in(name: str, request: ReleaseProbeRequest) -> str:
    if address := find_address_part(name):
        service, part = address
        url = os.environ.get(f"{service.upper()}_URL", "redis://unset.invalid:6379/0")
        at = urlsplit(url)
        parts = {
            "host": at.hostname,
            "port": at.port,
            "user": at.username,
            "password": at.password,
            "name": at.path[1:],
        }
        return url if part == "url" else unquote(str(parts[part] or ""))
    by_name = {
        "HOSTS|DOMAIN$": ",".join(request.domains),
        "SECRET|KEY|PASSWORD|PASSPHRASE|TOKEN|SALT|PEPPER": request.salt,
        "DSN": "",
        "UR[LI]$|ORIGIN|ENDPOINT": "https://unset.invalid/",
        "HOST|SERVER$": "unset.invalid",
        "(MAIL|SUPERUSER|FROM)$": "unset@example.com",
        "ENV(IRONMENT)?$": "production",
    }
    # "0" is also a number and a switch.
    return next((value for words, value in by_name.items() if re.search(words, name.upper())), "0")


def _load_in_child(request: ReleaseProbeRequest, stand_ins: dict[str, str]) -> dict[str, Any]:
    given = {"PGCONNECT_TIMEOUT": "5", **os.environ, **stand_ins, "PWD": os.getcwd()}
    # An application that creates its tables while it loads must not get ahead of the migration.
    given["PGOPTIONS"] = f"{given.get('PGOPTIONS', '')} {READ_ONLY_OPTION}".strip()
    with tempfile.TemporaryDirectory() as folder:
        probe = shlex.join([sys.executable, sys.argv[0], _CHILD, folder])
        script = follow_start(request, probe) or _load_django_module(probe)
        if script is None:
            return asdict(ReleaseFacts(unasked=["anything: app.command starts no server that Flightmode knows"]))
        start_text = read_start_text(shlex.join([] if request.runs_entrypoint else request.entrypoint))
        start_text += f"\n{read_start_text(request.command)}"
        if not script.is_exact and (settings := find_chosen_settings(start_text)):
            given[SETTINGS_VARIABLE] = settings
        Path(folder, "request").write_text(json.dumps([asdict(request), given, start_text]))
        if shell := find_shell():
            words = [*shell, script.text]
        elif script.text.startswith(probe):
            words = shlex.split(script.text)
        else:
            return asdict(ReleaseFacts(unasked=["anything: the command needs a shell, and the image has none"]))
        nowhere = subprocess.DEVNULL
        child = subprocess.Popen(
            words, env=given, stdin=nowhere, stdout=nowhere, stderr=nowhere, start_new_session=True
        )
        try:
            child.wait(request.load_s)
            facts: dict[str, Any] = json.loads(Path(folder, "facts").read_text())
        except subprocess.TimeoutExpired:
            return asdict(ReleaseFacts(load_error=f"it took more than {request.load_s:g} s"))
        except FileNotFoundError:
            return asdict(ReleaseFacts(load_error=f"it ended with exit status {child.returncode}"))
        finally:
            with suppress(ProcessLookupError):
                os.killpg(child.pid, signal.SIGKILL)
    facts["is_exact"] &= script.is_exact and not (facts["is_image"] and writes_settings(start_text))
    return facts


def _load_django_module(probe: str) -> ProbeScript | None:
    """Return the script for a Django project whose server starts in an unknown way, as under supervisord."""
    file = find_django_module()
    if file is None:
        return None
    root = next(folder for folder in file.parents if not (folder / "__init__.py").exists())
    # A package need not have an __init__.py, and the directory above it may have a stray one.
    if (file.parent.parent / "manage.py").exists():
        root = file.parent.parent
    load = shlex.join([sys.executable, "-m", ".".join(file.relative_to(root).with_suffix("").parts)])
    return ProbeScript(f"{shlex.join(['cd', str(root)])}\n{probe} {load}", is_exact=False)
