"""Reads a Dockerfile as far as its text tells: the stages, and what the last one starts.

What a base image brings is unknown here.  A variable without a known value keeps its `$`.
"""

import json
import posixpath
import re
import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from flightmode.errors import ProjectUnfit
from flightmode.parts.app.project.rules.committed_files import ProjectFiles

_ESCAPE_DIRECTIVE: Final = re.compile(r"(?:[ \t]*#[ \t]*\w+[ \t]*=.*\n)*?[ \t]*#[ \t]*escape[ \t]*=[ \t]*`", re.I)
_HEREDOC: Final = re.compile(r"""(?<!\S)<<-?(["']?)([A-Za-z_][\w.-]*)\1""")
_VARIABLE: Final = re.compile(r"(?<!\\)\$(?:(\w+)|\{(\w+)(?::?-([^{}]*))?\})")
_FLAG: Final = re.compile(r"--([\w-]+)(?:=(\S*))?\s+")


@dataclass(frozen=True, slots=True)
class Copy:
    """One source of a COPY or an ADD."""

    source: str
    destination: str
    """An absolute path.  It ends with a slash if it is known to be a directory."""
    origin: Stage | str
    """An earlier stage, another image, or an empty text for the build context."""


@dataclass(slots=True)
class Stage:
    """A stage, with all that it inherits from earlier ones."""

    name: str = ""
    base: str = ""
    """The image at the start of its chain of FROM lines."""
    workdir: str = "/"
    env: dict[str, str] = field(default_factory=dict)
    arguments: dict[str, str] = field(default_factory=dict)
    ports: tuple[int, ...] = ()
    volumes: tuple[str, ...] = ()
    entrypoint: tuple[str, ...] = ()
    cmd: tuple[str, ...] = ()
    runs: tuple[str, ...] = ()
    copies: tuple[Copy, ...] = ()

    def list_needed_stages(self) -> list[Stage]:
        """Return the stages from which this one copies, directly or not, and then itself."""
        needed = [self]
        for stage in needed:
            for copy in stage.copies:
                if isinstance(copy.origin, Stage) and not any(copy.origin is known for known in needed):
                    needed.append(copy.origin)
        return needed[::-1]


def read_stages(project: ProjectFiles, path: str, build_arguments: Mapping[str, str] | None = None) -> list[Stage]:
    """Return the stages in their order.  There is at least one.  Raises ProjectUnfit."""
    given = build_arguments or {}
    preamble = Stage()
    stages: list[Stage] = []
    has_own_cmd = False
    for word, text in _split_instructions(project.read_text(path).replace("\xa0", " ")):
        stage = stages[-1] if stages else preamble
        if word == "FROM":
            stages.append(_start_stage(_expand(text, preamble.arguments), stages))
            has_own_cmd = False
        elif word == "ARG":
            for declaration in split_words(_expand(text, stage.arguments | stage.env)):
                name, has_default, default = declaration.partition("=")
                value = given.get(name, default if has_default else preamble.arguments.get(name))
                if value is not None:
                    stage.arguments[name] = value
        elif word == "CMD":
            stage.cmd = _parse_command(text)
            has_own_cmd = True
        elif word == "ENTRYPOINT":
            stage.entrypoint = _parse_command(text)
            stage.cmd = stage.cmd if has_own_cmd else ()
        elif word == "RUN":
            stage.runs += (format_command(_parse_command(_split_flags(text)[1])),)
        else:
            _apply_instruction(stage, word, _expand(text, stage.arguments | stage.env), stages[:-1])
    if not stages:
        raise ProjectUnfit(f"{path} has no FROM line.\nRepair that file, and commit it.")
    return stages


def find_stage(stages: list[Stage], name: str) -> Stage | None:
    """Return the stage with that name or number."""
    named = (stage for number, stage in enumerate(stages) if name and name.lower() in (stage.name, str(number)))
    return next(named, None)


def format_command(words: tuple[str, ...]) -> str:
    """Return a command as one would type it into a shell."""
    if len(words) >= 3 and words[0].endswith("sh") and re.fullmatch(r"-\w*c", words[1]):
        return words[2]
    return shlex.join(words)


def split_words(text: str) -> list[str]:
    """Split as a shell does.  A text with an open quote is split at its blanks."""
    try:
        return shlex.split(text)
    except ValueError:
        return text.split()


def _split_instructions(text: str) -> Iterator[tuple[str, str]]:
    """Yield each instruction's word in upper case, and its text.  That of a RUN includes its here-documents."""
    escape = "`" if _ESCAPE_DIRECTIVE.match(text) else "\\"
    lines = iter([*text.split("\n"), "END"])
    pending = ""
    for line in lines:
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        pending += line.rstrip().removesuffix(escape)
        if line.rstrip().endswith(escape):
            continue
        word, *rest = pending.split(maxsplit=1)
        word = word.upper()
        arguments = "".join(rest).strip()
        pending = ""
        markers = _HEREDOC.findall(arguments) if word in ("RUN", "COPY", "ADD") else []
        documents = [_read_here_document(lines, marker) for _, marker in markers]
        if documents and word == "RUN":
            command = _HEREDOC.sub("", arguments)
            is_script = re.fullmatch(r"(--\S+\s+)*(\S*sh(\s+-\w+)*)?\s*", command)
            yield word, "\n".join(documents) if is_script else command
        elif not documents:
            yield word, arguments


def _read_here_document(lines: Iterator[str], marker: str) -> str:
    body = []
    for line in lines:
        if line.strip() == marker:
            break
        body.append(line)
    return "\n".join(body).replace("\\\n", "")


def _expand(text: str, values: Mapping[str, str]) -> str:
    def look_up(reference: re.Match[str]) -> str:
        value = values.get(reference[1] or reference[2])
        if reference[3] is not None:
            return value or reference[3]
        return reference[0] if value is None else value

    return _VARIABLE.sub(look_up, text)


def _split_flags(text: str) -> tuple[dict[str, str], str]:
    flags = {}
    while flag := _FLAG.match(text):
        flags[flag[1].lower()] = (flag[2] or "").strip("\"'")
        text = text[flag.end() :]
    return flags, text


def _parse_json_form(text: str) -> tuple[str, ...] | None:
    try:
        words = json.loads(text) if text.startswith("[") else None
    except ValueError, RecursionError:
        return None
    return None if words is None else tuple(map(str, words))


def _parse_command(text: str) -> tuple[str, ...]:
    """Docker gives a line that is no valid JSON to the shell."""
    words = _parse_json_form(text)
    return ("/bin/sh", "-c", text) if words is None else words


def _start_stage(text: str, earlier: list[Stage]) -> Stage:
    base, *rest = split_words(_split_flags(text)[1]) or [""]
    name = rest[1].lower() if rest[1:] else ""
    if parent := find_stage(earlier, base):
        return replace(parent, name=name, env=dict(parent.env), arguments=dict(parent.arguments))
    return Stage(name, base)


def _apply_instruction(stage: Stage, word: str, text: str, earlier: list[Stage]) -> None:
    if word == "WORKDIR":
        stage.workdir = _resolve(stage, text.strip("\"'"))
    elif word == "EXPOSE":
        ports = (re.fullmatch(r"(\d{1,5})(?::\d+|-\d+)?(/tcp)?", port.lower()) for port in split_words(text))
        stage.ports += tuple(int(port[1]) for port in ports if port and 0 < int(port[1]) < 2**16)
    elif word == "VOLUME":
        stage.volumes += tuple(_resolve(stage, path) for path in _parse_json_form(text) or split_words(text))
    elif word == "ENV" and (words := split_words(text)):
        if "=" in words[0]:
            stage.env.update(pair.partition("=")[::2] for pair in words)
        else:
            stage.env[words[0]] = " ".join(words[1:])
    elif word in ("COPY", "ADD"):
        flags, text = _split_flags(text)
        *sources, destination = _parse_json_form(text) or split_words(text) or [""]
        place = _resolve(stage, destination)
        if destination.endswith(("/", ".")) or place == stage.workdir or len(sources) > 1:
            place = posixpath.join(place, "")
        origin = flags.get("from", "")
        stage.copies += tuple(Copy(source, place, find_stage(earlier, origin) or origin) for source in sources)


def _resolve(stage: Stage, path: str) -> str:
    return "/" + posixpath.normpath(posixpath.join(stage.workdir, path)).lstrip("/")
