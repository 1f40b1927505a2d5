"""Reads the output of a failed build or migration, and names its cause and a remedy."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.parts.app.project.rules.stale_locks import RENEW
from flightmode.shell_template import sh

# The build adds these phrases to its output, so that `explain_build` recognizes the failure.
NO_UV: Final = "pip could not install uv"
NO_PYTHON: Final = "no Python could be installed for"
CHANGES_LOCK: Final = "app.python_packages would change the installed version of"
LACKS_EXTRA: Final = "pylock.toml lacks something that pyproject.toml asks for"
NO_STATIC_FOLDER: Final = "the project has no static folder"
FITS_PYTHON: Final = "the packages fit Python"

BUILD_TOOLS: Final = (
    *("build-essential", "pkg-config", "python3-dev", "libpq-dev", "libffi-dev", "libssl-dev", "zlib1g-dev"),
    *("libjpeg-dev", "libfreetype-dev", "libxml2-dev", "libxslt1-dev", "libyaml-dev", "libldap-dev", "libsasl2-dev"),
    "default-libmysqlclient-dev",
)
"""A machine gets these when a package first fails to compile there."""

_DEBIAN_PACKAGES: Final = {
    **dict.fromkeys(("cc", "gcc", "g++", "c++", "clang", "make", "stdio.h"), "build-essential"),
    **dict.fromkeys(("pg_config", "libpq-fe.h", "pg_config.h"), "libpq-dev"),
    **dict.fromkeys(("curl-config", "curl/curl.h"), "libcurl4-openssl-dev"),
    **dict.fromkeys(("mysql_config", "mysql.h"), "default-libmysqlclient-dev"),
    **dict.fromkeys(("lber.h", "ldap.h"), "libldap-dev"),
    **dict.fromkeys(("msgfmt", "xgettext"), "gettext"),
    "Python.h": "python3-dev",
    "openssl/ssl.h": "libssl-dev",
    "openssl/opensslv.h": "libssl-dev",
    "sasl/sasl.h": "libsasl2-dev",
    "ffi.h": "libffi-dev",
    "zlib.h": "zlib1g-dev",
    "jpeglib.h": "libjpeg-dev",
    "libxml/xmlversion.h": "libxml2-dev",
    "pkg-config": "pkg-config",
    "git": "git",
}
_MISSING: Final = (
    r"fatal error: (\S+\.h\w*): No such file",
    r"command '(?:\S*[/-])?(gcc|g\+\+|c\+\+|cc|clang)' failed: No such file",
    r"(pg_config) executable not found",
    r"Could not run (curl-config)",
    r"Can't find (msgfmt)",
    r"(Git) executable not found",
    r"No such file or directory: '(gcc|cc|clang|make|git|pg_config|pkg-config)'",
)
_NOT_FOUND: Final = re.compile(r"\b([\w+.-]+): (?:command )?not found$", re.MULTILINE)
_LAST_LINES: Final = 3
"""A tool that stops for a missing program prints at most this many further lines."""
_NOT_COMPILED: Final = re.compile(
    r"(?im)^.*(?:Failed (?:to (?:download and )?build|building)|PEP ?517 build"
    r"|Build ?(?:backend|Error)|exited-with-error).*"
)
_NOT_RESOLVED: Final = re.compile(
    r"No solution found|source distribution or wheel|installation candidates|No matching distribution|requires Python"
    r"|No candidate is found"
)
_NO_PACKAGE: Final = (
    r"Because ([\w.-]+) was not found in the",
    r"Because there is no version of (\S+)",
    r"Because there are no versions of (\S+)",
    r"No matching distribution found for (\S+)",
    r"Unable to find installation candidates for (\S+)",
)
_INDEX_FAILED: Final = (
    r"Retrying \(Retry\(total=0,.*? after connection broken by '(\w+)",
    r"could not be queried due to (a lack of valid authentication credentials)",
    r"returned a (403 Forbidden)",
)
_DJANGO: Final = re.compile(r"^\s*Applying (\w+)\.(\w+)\.\.\.", re.MULTILINE)
_ALEMBIC: Final = re.compile(r"Running upgrade .*?-> ((\w+).*)")
_FRAME: Final = re.compile(r'File ".*/(?:migrations|versions)/(\d\w+|[0-9a-f]{12}\w*)\.py", line')
_EXCEPTION: Final = re.compile(r"[\w.]*(Error|Exception|errors\.\w+|Improperly\w+|Exist)\b: .+")


@dataclass(frozen=True, slots=True)
class FailureExplanation:
    """Why a step has failed."""

    cause: str
    remedy: str
    hint: str
    """A command that leads to the remedy.  Empty if only the whole output can tell."""


def needs_build_tools(output: str) -> bool:
    """Say whether `BUILD_TOOLS` may help a failed build."""
    return bool(_NOT_COMPILED.search(output)) or _DEBIAN_PACKAGES.get(_find_missing_tool(output)) in BUILD_TOOLS


def needs_old_setuptools(output: str) -> bool:
    """Say whether a package's own build imports what setuptools has dropped."""
    return bool(_NOT_COMPILED.search(output)) and "No module named 'pkg_resources'" in _unwrap_uv_output(output)


def may_depend_on_python(output: str) -> bool:
    """Say whether a build has failed at its packages, so that uv should be asked about other Pythons."""
    return bool(_NOT_COMPILED.search(output) or _NOT_RESOLVED.search(_unwrap_uv_output(output)))


def has_failed_on(output: str, package: str) -> bool:
    """Say whether the package with this normalized name did not compile."""
    return any(package in re.sub(r"[_.]", "-", line.lower()) for line in _NOT_COMPILED.findall(output))


def explain_build(output: str, package_list: str = "requirements.txt") -> FailureExplanation:
    """Name the cause of a failed build."""
    text = _unwrap_uv_output(output)
    edit = sh(t"sensible-editor {package_list}")
    edit = RENEW.get(package_list, edit)
    if output.startswith(NO_STATIC_FOLDER):
        remedy = "Commit it, let `app.build` make it, or correct [app.static]."
        remedy += " A link out of the project does not count."
        return FailureExplanation(output, remedy, "sensible-editor flightmode.toml")
    if re.search(r"the disk of \S+ (is full|has \d+ MB free)", text):
        return FailureExplanation(output.splitlines()[-1], "Free some space there.", "flightmode status")
    if line := _find_first_match((rf"^({NO_UV} .+)",), output):
        return _explain_missing_uv(line, text)
    if wanted := _find_first_match((rf"^{NO_PYTHON} (.+)",), output):
        return _explain_missing_python(wanted)
    if line := _find_first_match((rf"^({CHANGES_LOCK}.+|{LACKS_EXTRA})",), output):
        return FailureExplanation(line, "Write the lock again with these packages, and commit.", edit)
    if re.search(r"needs to be updated, but|changed significantly|Lockfile (hash )?doesn't", text):
        return FailureExplanation(f"{package_list} is stale", "Write it again, and commit.", edit)
    if fits := re.search(rf"(?m)^{FITS_PYTHON} (3\.\d+), .*", output):
        remedy = f"Name {fits[1]} in .python-version, allow it in any requires-python, and commit."
        remedy += " Or change the package's version."
        return FailureExplanation(fits[0], remedy, f"echo {fits[1]} > .python-version")
    if missing := _explain_missing_tool(output):
        return missing
    if package := _find_first_match(_NO_PACKAGE, text):
        # pip and uv also report a missing package if they could not ask the index.
        if unasked := _find_first_match(_INDEX_FAILED, text):
            return FailureExplanation(f"the package index was not read for {package}: {unasked}", "", "")
        remedy = "Correct its name or its version, and commit."
        return FailureExplanation(f"the package index has no {package}", remedy, edit)
    if conflict := _find_first_match((r"No solution found.*?(Because .*?), we can conclude",), text):
        remedy = "Change one of these versions, and commit."
        return FailureExplanation(f"the versions don't fit together. {conflict}", remedy, edit)
    if package := _find_first_match((r"Failed to (?:download and build|build|download) `([^`\s]+)",), text):
        return FailureExplanation(f"{package} could not be downloaded or compiled", "", "")
    if pins := re.findall(r'--use-pep517 "([\w.-]+) \((==[^)]+)\)', output):
        remedy = "Old sources often fail with today's build tools. Lock a newer version of each, and commit."
        return FailureExplanation(f"{' and '.join(map(''.join, pins))} could not be compiled", remedy, "")
    return FailureExplanation(_find_last_error(output), "", "")


def explain_migration(output: str, paths: Sequence[str]) -> FailureExplanation:
    """Name the migration that has failed, and its error.  `paths` are the project's files."""
    name, marks = _find_failed_migration(output)
    error = _find_last_error(output)
    cause = f"{name}: {error}" if name else error
    if "canceling statement due to lock timeout" in output:
        remedy = "It waited longer for a lock than `app.lock_timeout_s`. Try again later."
        return FailureExplanation(cause, remedy, "flightmode first-aid")
    if "rolled back by a failover" in output:
        return FailureExplanation(cause, "The migration is not at fault. Deploy again.", "flightmode status")
    if "No module named flightmode.daemon.migration_guard" in output:
        remedy = "The migration has not begun. Run `flightmode upgrade`, and deploy again."
        return FailureExplanation("this machine runs an older Flightmode", remedy, "flightmode upgrade")
    if not name:
        return _explain_missing_tool(output) or FailureExplanation(cause, "", "")
    files = [path for path in paths if path.endswith(".py") and all(mark in path for mark in marks)]
    hint = sh(t"sensible-editor {files[0]}") if len(files) == 1 else ""
    return FailureExplanation(cause, "Repair that migration, or the rows that stop it.", hint)


def _find_failed_migration(output: str) -> tuple[str, tuple[str, ...]]:
    """Return its name, and parts of its file's path.  A later command may have failed instead."""
    for last in list(_DJANGO.finditer(output))[-1:]:
        if not re.search(r"^ (OK|FAKED)\b", output[last.end() :], re.MULTILINE):
            return f"{last[1]}.{last[2]}", (f"{last[1]}/", f"/{last[2]}.py")
    for last in list(_ALEMBIC.finditer(output))[-1:]:
        if "alembic/runtime/migration.py" in output[last.end() :]:
            return last[1].strip(", "), (last[2],)
    frames = _FRAME.findall(output)
    return (frames[-1], (f"/{frames[-1]}.py",)) if frames else ("", ())


def _explain_missing_uv(line: str, text: str) -> FailureExplanation:
    if "DO NOT MATCH THE HASHES" in text:
        cause = f"{line}: the download does not have the hash that Flightmode was tested with"
        return FailureExplanation(cause, "Check the package index in the machine's /etc/pip.conf.", "")
    return FailureExplanation(line, "The machine must reach a package index that has this version.", "")


def _explain_missing_python(wanted: str) -> FailureExplanation:
    if pin := re.match(r"==(3\.\d+)\.\d+\S* \((\S*(?:runtime\.txt|\.python-version))", wanted):
        remedy = f"Allow each Python {pin[1]}, and commit. Or set `app.python_mirror` to a mirror that has this one."
        line = f"python-{pin[1]}" if pin[2].endswith(".txt") else pin[1]
        return FailureExplanation(f"{NO_PYTHON} {wanted}", remedy, sh(t"echo {line} > {pin[2]}"))
    remedy = "Name a Python that exists, or set `app.python_mirror` to a mirror that has it."
    remedy += " One that is newer than this Flightmode needs a list of your own there."
    return FailureExplanation(f"{NO_PYTHON} {wanted}", remedy, "uv python list --all-versions")


def _explain_missing_tool(output: str) -> FailureExplanation | None:
    """Explain a program or a header that the machine lacks."""
    if not (name := _find_missing_tool(output)):
        return None
    package = _DEBIAN_PACKAGES.get(name)
    what = "compiler" if package == "build-essential" else "program"
    cause = f"the machine lacks the {'header' if '.h' in name else what} {name}"
    if name in ("npm", "npx", "node", "bun", "yarn", "pnpm"):
        return FailureExplanation(cause, "Move that command to [app.frontend].", "flightmode check")
    if package is None:
        remedy = "Add the package that has it to `app.packages` or `app.python_packages`."
    else:
        remedy = f'Add "{package}" to `app.packages` in flightmode.toml.'
    return FailureExplanation(cause, remedy, "flightmode provision")


def _find_missing_tool(output: str) -> str:
    if re.search(r"need a C compiler|C compiler cannot|[Nn]o C compiler", output):
        return "gcc"
    return _find_first_match(_MISSING, output).replace("Git", "git") or _find_missing_program(output)


def _find_missing_program(output: str) -> str:
    """Return the program that a shell did not find, if the step has failed for that.

    Builds often try a program, and go on without it.  So its line must end the output, or a later
    error must name the program or the shell's exit status 127.
    """
    for match in reversed(list(_NOT_FOUND.finditer(output))):
        later = [line.strip() for line in output[match.end() :].splitlines() if line.strip()]
        errors = [line for line in later if _is_error(line)]
        named = rf"(?<![\w./-]){re.escape(match[1])}(?![\w/-])"
        if (
            (not errors and len(later) <= _LAST_LINES)
            or any(re.search(named, line) for line in errors)
            or any(re.search(r"(?i)\b(status|code|error)[:= ]+127\b", line) for line in later)
        ):
            return match[1]
    return ""


def _find_last_error(output: str) -> str:
    """Return the last exception or error line, or else the last line."""
    lines = [line.rstrip() for line in output.splitlines() if line.strip()] or ["no output"]
    return ([*filter(_is_error, lines)] or lines)[-1].strip()[:300]


def _is_error(line: str) -> bool:
    return bool(_EXCEPTION.match(line) or re.match(r"(?i)(error|failed):? ", line))


def _unwrap_uv_output(output: str) -> str:
    """Join the lines of uv's messages, which it wraps and frames."""
    return " ".join(re.sub(r"[\u2500-\u25ff]", " ", output).split())


def _find_first_match(patterns: tuple[str, ...], text: str) -> str:
    matches = (re.search(pattern, text, re.MULTILINE) for pattern in patterns)
    return next((match[1] for match in matches if match), "")
