"""Decides how the probe takes an image's ENTRYPOINT into account."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

from .facts import ReleaseProbeRequest
from .server_command import ProbeScript, count_nesting, follow_script, replace_server, split_commands
from .start_files import read_script, read_start_text

READS_ARGUMENTS = re.compile("[$][{]?[@*#1]")
"""As in `machines/run_image.py`, which skips an ENTRYPOINT that does not."""
_ALL_ARGUMENTS = re.compile(r'"?\$\{?[@*]\}?"?')
_RUNS_ALEMBIC = re.compile(r"\balembic\b|\b(db|database) +(upgrade|migrate)\b")
_BRANCHES = re.compile(r"\$\{?[#1]")
_DETACHES = re.compile(r"(?<!&)&[\s)]|--(detach|daemon)|\bcelery .* -D\b|\b(multi|service \S+) start\b|\bsupervisord\b")
_FUNCTION = re.compile(r"(?ms)^(function +[\w-]+ *(\(\))?|[\w-]+ *\(\))\s*\{ *\n.*?^\}")
"""In a function, `$1` is not an argument of the script."""
_LAUNCHER = re.compile(
    r"((exec|eval|env|tini|dumb-init|nice|nohup|ddtrace-run|opentelemetry-instrument|(poetry|uv|pipenv|pdm) run"
    r"|newrelic-admin run-program|(gosu|su-exec|s6-setuidgid|envdir) \S+|setpriv|runuser -u \S+|-\S+) )*"
)
"""Wrappers that only start the command after them, such as `exec` or `gosu app`."""


def _read_entrypoint_script(entrypoint: list[str]) -> str:
    if len(entrypoint) > 2 and re.fullmatch(r"-[a-z]*c", entrypoint[1]):
        return entrypoint[2]
    return next(filter(None, map(read_script, entrypoint)), "")


def _starts_arguments(words: list[str]) -> bool:
    launcher = "".join(f"{Path(word).name} " for word in words[:-1])
    return bool(_ALL_ARGUMENTS.fullmatch(words[-1]) and _LAUNCHER.fullmatch(launcher))


def may_run_entrypoint(request: ReleaseProbeRequest) -> bool:
    """Whether the check should go through the ENTRYPOINT.

    One that runs Alembic is only followed.  If the release were refused after its migration, the running one could
    not restart, because its own Alembic fails at a revision that it does not know.
    """
    return prepares_any_command(request) and not _runs_alembic(request)


def _runs_alembic(request: ReleaseProbeRequest) -> bool:
    return bool(_RUNS_ALEMBIC.search(read_start_text(shlex.join(request.entrypoint))))


def prepares_any_command(request: ReleaseProbeRequest) -> bool:
    """Whether the ENTRYPOINT is a script that runs the same setup for every command, and then starts the command.

    The check runs no other kind: it might start the server instead of the probe, or a worker of the unchecked release.
    """
    script = _read_entrypoint_script(request.entrypoint)
    top_level = _FUNCTION.sub("", script)
    if not request.command or _names_entrypoint(request) or _BRANCHES.search(top_level) or _DETACHES.search(script):
        return False
    nesting = 0
    for words in split_commands(top_level):
        nesting += count_nesting(words)
        if not nesting and _starts_arguments(words):
            return True
    return False


def _names_entrypoint(request: ReleaseProbeRequest) -> bool:
    return not request.is_image_command and f"{request.command} ".startswith(f"{shlex.join(request.entrypoint)} ")


def follow_start(request: ReleaseProbeRequest, probe: str) -> ProbeScript | None:
    """Put the probe in the server's place, in the ENTRYPOINT and command as `machines/run_image.py` joins them."""
    command_script = replace_server(request.command, probe, Path())
    if not request.entrypoint or request.runs_entrypoint or _names_entrypoint(request):
        return command_script
    entrypoint = shlex.join(request.entrypoint)
    script = _read_entrypoint_script(request.entrypoint)
    if script and not READS_ARGUMENTS.search(script):
        return replace_server(entrypoint, probe, Path()) if request.is_image_command else command_script
    if script and command_script:
        is_followed = prepares_any_command(request) and _runs_alembic(request)
        followed = _follow_setup(request, script, probe) if is_followed else None
        return followed or ProbeScript(command_script.text, is_exact=False)
    return replace_server(f"{entrypoint} {request.command}", probe, Path())


def _follow_setup(request: ReleaseProbeRequest, script: str, probe: str) -> ProbeScript | None:
    """Follow the ENTRYPOINT like a start script that ends with the command."""
    *_, arguments = _ALL_ARGUMENTS.finditer(script)
    name = next(filter(read_script, request.entrypoint), "sh")
    return follow_script(script[: arguments.start()] + request.command, [shlex.quote(name)], probe, Path())
