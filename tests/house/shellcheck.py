"""Runs Debian's shellcheck on scripts, on the scripts inside them, and on those in systemd units."""

import re
import shlex
import subprocess
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

_QUOTED = r"""(?!'"'"')((?:'[^']*'|"'")+)"""
"""One word, as `shlex.quote` writes it.  A word inside another is found when the outer one is unpacked."""
_INNER = re.compile(rf"\b(sh|bash)(?: --norc| -e| -o pipefail)* -e?c (?:-- )?{_QUOTED}")
_SANDBOXED = re.compile(rf"printf '%s\\n' {_QUOTED} > \S+/script$", re.MULTILINE)
"""A deploy writes this script to a file, and runs that."""
_WRITTEN_UNIT = re.compile(rf"printf %s (?='[^']*\[Service\]){_QUOTED}")
_EXEC = re.compile(r"""^Exec\w+=[-+]*/bin/(sh|bash) -c (?:"((?:[^"\\]|\\.)*)"|'([^']*)')""", re.MULTILINE)
_PYTHON = re.compile(rf"python3(?: -I)? -c {_QUOTED}")
_FALSE_WHEN_RENDERED = (
    "SC2016",  # A `$` in single quotes is for the inner shell, whose script is read by itself.
    "SC2043",  # Python writes the list of a loop, which may have one word.
    "SC1091",  # A sourced file is on the host.
)


def unpack_scripts(text: str, shell: str = "sh") -> Iterator[str]:
    """Yield the script with a `#!` line, and each that it gives to another shell.  Of a unit, only those."""
    if text.startswith(("[", "# ")) and re.search(r"^\[Service\]$", text, re.MULTILINE):
        for name, double, single in _EXEC.findall(text):
            yield from unpack_scripts(_undo_systemd_quoting(double or single), name)
        return
    if text.strip():
        yield text if text.startswith("#!") else f"#!/bin/{shell}\n{text}\n"
    for found in _INNER.finditer(text):
        (inner,) = shlex.split(found[2])
        is_for_systemd = "systemd-run" in text[: found.start()].rpartition("\n")[2]
        yield from unpack_scripts(inner.replace("$$", "$") if is_for_systemd else inner, found[1])
    for word in (*_SANDBOXED.findall(text), *_WRITTEN_UNIT.findall(text)):
        yield from unpack_scripts(*shlex.split(word))


def _undo_systemd_quoting(word: str) -> str:
    plain = word.encode("latin-1", "backslashreplace").decode("unicode_escape")
    return plain.replace("$$", "$").replace("%%", "%")


@dataclass(frozen=True)
class ShellFinding:
    """What shellcheck says about one line."""

    code: str
    line: str
    report: str = field(compare=False)


def _drop_quoted_programs(script: str) -> str:
    """To shellcheck, such a program is only a word that is slow to read.  One in shell is unpacked separately."""
    for pattern in (_SANDBOXED, _PYTHON):
        script = pattern.sub(lambda found: found[0].replace(found[1], "program"), script)
    return script


def run_shellcheck(scripts: Iterable[str], room: Path) -> set[ShellFinding]:
    """Return the findings.  Two processes read the scripts, which stay in `room`."""
    paths = []
    for number, script in enumerate(dict.fromkeys(map(_drop_quoted_programs, scripts))):
        paths.append(room / f"{number}.sh")
        paths[-1].write_text(script)
    with ThreadPoolExecutor() as threads:
        return set().union(*threads.map(_check_files, filter(None, (paths[::2], paths[1::2]))))


def _check_files(paths: list[Path]) -> set[ShellFinding]:
    argv = ["shellcheck", "--norc", "--format=gcc", f"--exclude={','.join(_FALSE_WHEN_RENDERED)}"]
    ran = subprocess.run([*argv, *paths], capture_output=True, text=True, check=False)
    assert ran.returncode == bool(ran.stdout), ran.stderr
    findings = set()
    for finding in ran.stdout.splitlines():
        path, line, _ = finding.split(":", 2)
        text = Path(path).read_text().split("\n")[int(line) - 1].strip()
        findings.add(ShellFinding(finding[-7:-1], text, finding))
    return findings
