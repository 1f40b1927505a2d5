"""Turns `app.command` into a script that starts the probe in the server's place.

The script keeps what changes the directory or the variables.  It drops all other commands, because one may migrate.
"""

from __future__ import annotations

import re
import shlex
import shutil
from dataclasses import dataclass
from pathlib import Path

SERVERS = ("gunicorn", "uvicorn", "daphne", "hypercorn", "granian", "waitress-serve", "waitress", "uwsgi")
_TOKEN = re.compile(
    r"""\#[^\n]*|\d*[<>]+&?[ ]*[^\s;&|]+|&>+[ ]*[^\s;&|]+|&&|\|\||[;&|\n()]"""
    r"""|(?:\$\((?:[^()]|\([^()]*\))*\)|\$\{[^}]*\}|`[^`]*`|'[^']*'|"(?:\$\([^()]*\)|\\.|[^"\\])*"|\\.|[^\s;&|()<>])+"""
)
_ASSIGNMENT = re.compile(r"\w+=")
_SHELL_STATE = ("cd", "export", "unset", "source", ".", "eval", "pushd")
_KEPT_WRAPPERS = ("env", "dotenv", "envdir", "doppler", "infisical")
_NEUTRAL_WRAPPERS = ("nice", "nohup", "newrelic-admin", "ddtrace-run", "opentelemetry-instrument", "poetry", "uv")
_NO_WRAPPERS = ("echo", "printf", "pip", "which", "command", "pkill", "mkdir", "rm", "touch", "chown", "[", "test")
_DEEPEST = 3


@dataclass
class ProbeScript:
    """A script for the shell.  It is not exact if something was dropped that may set a variable."""

    text: str
    is_exact: bool


def find_shell() -> list[str]:
    """Return the words that run a script, which follows them.  An image may lack bash, or any shell."""
    if shutil.which("bash"):
        return ["bash", "--norc", "-c"]
    return ["sh", "-c"] if shutil.which("sh") else []


def replace_server(command: str, probe: str, directory: Path, depth: int = 0) -> ProbeScript | None:
    """Return the script in which `probe` gets the server's words, or None if the command has no known server."""
    kept: list[str] = []
    is_exact = True
    nesting = 0
    script = None
    is_server = False
    for words in split_commands(command):
        nesting += count_nesting(words)
        while words and words[0] in ("then", "else", "do", "{"):
            words = words[1:]
        # What follows a test may depend on it.
        is_exact &= not {"[", "[[", "test"} & {*words[:1]}
        count = next((at for at, word in enumerate(words) if not _ASSIGNMENT.match(word)), len(words))
        assigned = words[:count]
        rest = [word for word in words[count:] if word != "exec"]
        if not rest or rest[0] in _SHELL_STATE or re.match(r"set [-+](\w*a|o allexport)", " ".join(rest)):
            is_exact &= not (nesting and words)
            kept += [] if nesting else [" ".join(words)]
            if rest[:1] == ["cd"] and not nesting:
                directory /= _unquote(rest[-1])
        elif start := _replace_program(rest, probe, directory, depth):
            names_server = any(Path(_unquote(word)).name in SERVERS for word in rest)
            if names_server or not is_server:
                text = "\n".join([*kept, " ".join([*assigned, start.text])])
                script = ProbeScript(text, is_exact and start.is_exact and not nesting)
                is_server = names_server
        elif not is_server and rest[0] not in ("fi", "esac", "done", "}", "wait", "exit", "echo"):
            # The Python script before this command has only prepared something.
            script = None
    return script


def count_nesting(words: list[str]) -> int:
    """Return 1 if the simple command opens a block, and -1 if it closes one."""
    return (words[0] in ("if", "case", "for", "while", "until", "{")) - (words[0] in ("fi", "esac", "done", "}"))


def split_commands(text: str) -> list[list[str]]:
    """Return the words of each simple command, with their quotes."""
    commands: list[list[str]] = [[]]
    text = re.sub(r"(?ms)<<-? *['\"]?(\w+).*?^\s*\1$", "", text.replace("\\\n", " "))
    for token in _TOKEN.findall(text):
        if re.match(r"#|[\d&]*[<>]", token):
            continue
        if token[0] in ";&|\n()":
            commands.append([])
        else:
            commands[-1].append(token)
    return [command for command in commands if command]


def _unquote(word: str) -> str:
    try:
        return " ".join(shlex.split(word))
    except ValueError:
        return word


def _replace_program(words: list[str], probe: str, directory: Path, depth: int) -> ProbeScript | None:
    names = [Path(_unquote(word)).name for word in words]
    if names[0] in _NO_WRAPPERS:
        return None
    for at, name in enumerate(names):
        is_python = re.fullmatch(r"python[\d.]*|\w+\.py", name) and "-c" not in names[at + 1 : at + 2]
        if name in SERVERS or is_python or (name in ("flask", "fastapi") and {"run", "dev"} & {*names[at:]}):
            wrapper = words[:at] if names[0] in _KEPT_WRAPPERS else []
            is_neutral = names[0] in _NEUTRAL_WRAPPERS and "env" not in " ".join(words[:at])
            return ProbeScript(" ".join([*wrapper, probe, *words[at:]]), not at or bool(wrapper) or is_neutral)
    return _enter_script(words, probe, directory, depth) if depth < _DEEPEST else None


def _enter_script(words: list[str], probe: str, directory: Path, depth: int) -> ProbeScript | None:
    """Follow `sh -c TEXT`, or a start script of the project."""
    has_shell = Path(words[0]).name in ("sh", "bash")
    rest = [word for word in words[1:] if not word.startswith("-")] if has_shell else words
    if not rest:
        return None
    if has_shell and re.fullmatch(r"-\w*c", words[1]):
        text = _unquote(rest[0])
        rest = rest[1:]
    else:
        name = _unquote(rest[0])
        try:
            path = directory / name
            text = (path if path.exists() or "/" in name else Path(shutil.which(name) or path)).read_text()
        except (OSError, ValueError):
            return None
    return follow_script(text, rest, probe, directory, depth)


def follow_script(text: str, words: list[str], probe: str, directory: Path, depth: int = 0) -> ProbeScript | None:
    """Like `replace_server`, for a script that has a shell of its own.  `words` are its name and its arguments."""
    inner = replace_server(re.sub(r"BASH_SOURCE(\[0\])?", "0", text), probe, directory, depth + 1)
    if inner is None:
        return None
    return ProbeScript(" ".join([*find_shell(), shlex.quote(inner.text), *words]), inner.is_exact)
