"""Judges what a built release has said about itself, and names the line that repairs each fault.  Pure."""

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import PurePosixPath
from typing import Final

from flightmode.parts.app.release.check.probe.facts import DatabaseFact, FolderFact, KeyFact, QueueFact, ReleaseFacts
from flightmode.parts.app.release.check.probe.variable_names import SIGNING_KEY, find_address_part
from flightmode.parts.app.release.check.rules.evicted_queues import suggest_queue_move
from flightmode.parts.app.release.check.rules.named_variables import advise_on_named_variables, describe_given_value
from flightmode.parts.app.workers.rules.queues import list_heard_queues
from flightmode.shell_template import sh

_WORKERS: Final = {
    "celery": r"celery\b.*worker",
    "beat": r"celery\b.*(\bbeat\b| -B\b)",
    "rq": r"\brq ?worker",
    "django-q": "qcluster",
    "django-background-tasks": "process_tasks",
    "django-tasks": "db_worker",
}
"""What a worker's command contains.  For the other libraries, that is their name."""
_KEY_FLAWS: Final = {
    "empty": "is not set, so nothing can be signed safely",
    "committed": "is in git, so logins can be forged",
    "placeholder": "is a placeholder, so logins can be forged",
    "short": "is short enough to be guessed",
    "random": "differs between processes or machines, so customers lose their logins",
}
_STAGE: Final = r"((DJANGO|FLASK|APP)_)?(ENV|ENVIRONMENT|MODE|STAGE|CONFIG|SETTINGS)|\w*(PROD|PRODUCTION|HEROKU)|DYNO"
_PACKAGES: Final = {"psycopg2": "psycopg2-binary", "psycopg": "psycopg[binary]", "pkg_resources": "setuptools<81"}
_NEEDS_CACHE: Final = "[cache] memory_mb = 256"
_KEY_HARMS: Final = {"encryption": "others can decrypt your data", "other": "it is no secret"}
_WRONG_ADDRESS: Final = re.compile(
    r"(?i)refused|connect call failed|create a connection|time(d )?out|translate host|resolve host|gaierror|unreachable"
    r"|no route|no such file|authentication failed|no password|pg_hba|(role|database) \S+ does not exist"
    r'|supply the NAME|option "port"|port number|\b5432\b'
)
"""The errors of a connection that has another host, port, name or login than the cluster, which does answer."""
_MISSING_LIBRARY: Final = re.compile(
    r"(?i)could not find the \w+ library|cannot open shared object|(cannot|error) load(ing shared)? library"
    r"|no library called|failed to find lib"
)
_READ_ONLY_SESSION: Final = re.compile("session is read-only|could not make a writable connection")
_UPLOADS: Final = re.compile(r"(?i)upload|media|attachment|storage")
"""In the name of a setting or folder whose files customers expect on each machine."""
_BUCKET: Final = "Keep uploads in a bucket, which outlives a machine: docs/how-to/uploads.md."
_WORKER_AFTER_CODE: Final = (
    "If the running release can't start that worker, first deploy with --despite-findings, and then add it. "
    "Tasks wait in their queue meanwhile."
)
_BUCKET_VARIABLES: Final = {
    "endpoint_url": "UPLOADS_ENDPOINT",
    "region_name": "UPLOADS_REGION",
    "bucket_name": "UPLOADS_BUCKET",
    "access_key": "UPLOADS_KEY_ID",
    "secret_key": "UPLOADS_KEY",
}


@dataclass(frozen=True, slots=True)
class ReleaseSetup:
    """What flightmode.toml says about the application."""

    domains: Sequence[str]
    """The first one gets the health checks."""
    home: str
    secrets_file: str
    command: str = ""
    workers: Sequence[str] | None = ()
    """The commands of workers.  None if the site needs no workers."""
    jobs: Sequence[str] = ()
    environment: Mapping[str, str] = field(default_factory=dict)
    has_cache: bool = False
    cache_evicts: bool = False
    replaces_release: bool = False
    """Whether another release runs.  `provision` would start a new worker in that one."""


@dataclass(frozen=True, slots=True)
class ReleaseFinding:
    """A fault with its remedy.  Only a sure one can stop a deploy."""

    text: str
    remedy: tuple[str, ...] = ()
    is_sure: bool = False
    explains_crash: bool = False
    """Whether it can make a migration or a start fail.  The error of such a step repeats it."""
    faults: tuple[str, ...] = ()
    """What two releases are compared by, if the text lists several faults, or has details that may differ."""

    def __str__(self) -> str:
        return "\n    ".join((self.text, *self.remedy))

    def format_as_item(self) -> str:
        """Return it for an error's list, in which the remedy must stand deeper than the wrapped text."""
        return f"- {self}".replace("\n", "\n  ")


def judge_release(answers: Sequence[ReleaseFacts], setup: ReleaseSetup) -> list[ReleaseFinding]:
    """Return the findings of all machines, each once."""
    found = dict[str, ReleaseFinding]()
    for facts in answers:
        of_start = (*_judge_load(facts, setup), *_judge_databases(facts, setup))
        for each in (
            *(replace(each, explains_crash=each.explains_crash or each.is_sure) for each in of_start),
            *_judge_keys(facts, answers, setup),
            *_judge_debug_and_hosts(facts, setup),
            *_judge_server(facts),
            *_judge_folders(facts, setup),
            *_judge_services(facts, setup),
            *_judge_workers(facts, setup),
        ):
            found.setdefault(each.text, replace(each, is_sure=each.is_sure and facts.is_exact))
    return list(found.values())


def list_definite_faults(findings: Iterable[ReleaseFinding]) -> frozenset[str]:
    """Return the faults of the sure findings, in a form that is the same for each release that has them."""
    return frozenset(fault for finding in findings if finding.is_sure for fault in finding.faults or (finding.text,))


def has_new_fault(finding: ReleaseFinding, running_faults: frozenset[str]) -> bool:
    """Whether a finding is sure, and the running release lacks it.  Only then is a deploy a change for the worse."""
    return not list_definite_faults([finding]) <= running_faults


def _format_variable(name: str, value: str) -> str:
    return f"[app.environment] {name} = {json.dumps(value)}"


def _format_code(code: str, facts: ReleaseFacts) -> str:
    return f"in {facts.settings_file or 'the settings'}: {code}"


def _format_packages(facts: ReleaseFacts, *names: str) -> str:
    listed = " and ".join(map(json.dumps, names))
    return f"in the image: install {listed}" if facts.is_image else f"[app] add {listed} to python_packages"


def _format_new_key(name: str, setup: ReleaseSetup) -> str:
    return f"{setup.secrets_file}: {name}=<the output of `openssl rand -hex 32`>"


def _format_hosts(name: str, facts: ReleaseFacts, setup: ReleaseSetup) -> str:
    if facts.framework:
        return _format_variable(name, ",".join(each.lstrip("*") for each in setup.domains))
    return _format_variable(name, json.dumps(list(setup.domains)))


def _find_variables(facts: ReleaseFacts, setting: str, pattern: str) -> list[str]:
    """Return the variables that were read for the setting and have a likely name, or else have one of the two."""
    if setting in facts.fixed_settings:
        return []
    fed = [each.name for each in facts.variables if setting and each.setting == setting]
    named = [each.name for each in facts.variables if re.fullmatch(pattern, each.name, re.IGNORECASE)]
    return list(dict.fromkeys([each for each in fed if each in named] or fed or named))


def _list_address_lines(names: Iterable[str], services: Sequence[str], setup: ReleaseSetup) -> list[str]:
    """Return the lines that these variables still need to lead to one of the services."""
    lines = []
    for name in dict.fromkeys(names):
        found = find_address_part(name)
        if found and found[0] in services and name not in ("DATABASE_URL", "CACHE_URL", "QUEUE_URL"):
            is_done = re.search(rf"\{{\w+\.({found[1]}|location)\}}", setup.environment.get(name, ""))
            lines += [] if is_done else [_format_variable(name, f"{{{found[0]}.{found[1]}}}")]
    return lines


def _list_stage_hints(facts: ReleaseFacts) -> list[str]:
    if facts.production_settings:
        return [f"or better: {_format_variable('DJANGO_SETTINGS_MODULE', facts.production_settings)}"]
    names = sorted({each.name for each in facts.variables if not each.is_set and re.fullmatch(_STAGE, each.name)})
    return [f"It also reads {', '.join(names)}. If that chooses production's settings, set it first."] if names else []


def _judge_load(facts: ReleaseFacts, setup: ReleaseSetup) -> Iterator[ReleaseFinding]:
    if facts.missing:
        lines = dict.fromkeys(line for name in facts.missing for line in _list_missing_lines(name, facts, setup))
        text = f"The application does not load without {', '.join(facts.missing)}."
        yield ReleaseFinding(text, tuple(lines), True, faults=tuple(f"variable {name}" for name in facts.missing))
    if place := facts.refused_write:
        text = f"The application writes to {place.path} while it loads, but that is read-only."
        switches = _find_variables(facts, "", r"\w*LOG\w*_(STDOUT|STDERR|CONSOLE)") if "log" in place.path else []
        if switches:
            yield ReleaseFinding(text, (_format_variable(switches[0], "1"),), True)
        elif not place.is_file and _UPLOADS.search(PurePosixPath(place.path).name):
            yield ReleaseFinding(
                text, (*_suggest_bucket(place, facts, setup), "in the code: don't make that folder"), True
            )
        else:
            yield ReleaseFinding(text, (_suggest_folder(place, facts, setup),), True)
    if path := facts.refused_sqlite:
        text = f"The application can't write to the SQLite file {path}."
        yield ReleaseFinding(text, _suggest_sqlite_place(PurePosixPath(path), facts, setup), True)
    if module := facts.missing_module:
        remedies = ("[app] add its package to python_packages, or commit the module", *_list_stage_hints(facts))
        if module in _PACKAGES:
            remedies = (_format_packages(facts, _PACKAGES[module]),)
        yield ReleaseFinding(f"The application imports {module}, which the release lacks.", remedies, True)
    if facts.lacks_async_url:
        urls = [each.name for each in facts.variables if find_address_part(each.name) == ("database", "url")]
        name = urls[0] if urls and "DATABASE_URL" not in urls else "DATABASE_URL"
        remedy = _format_variable(name, "postgresql+asyncpg://{database.location}")
        yield ReleaseFinding("SQLAlchemy's async engine needs the driver's name in its URL.", (remedy,), True)
    if facts.load_error:
        yield _explain_load_error(facts, setup)
    else:
        yield from (ReleaseFinding(f"Could not ask about {each}.") for each in facts.unasked)
    if not facts.is_exact:
        yield ReleaseFinding(
            "Could not follow all of app.command, so the server may get other settings than the check."
        )


def _explain_load_error(facts: ReleaseFacts, setup: ReleaseSetup) -> ReleaseFinding:
    error = facts.load_error
    if "in a read-only transaction" in error:
        text = "The application writes to its database while it loads, so only its earlier settings were checked."
        return ReleaseFinding(text, ("Move that write to app.migrate. Otherwise all its processes try it at once.",))
    if _READ_ONLY_SESSION.search(error):
        return ReleaseFinding(
            "Could not ask everything, because the application wants a writable session while it loads, "
            "and the check's is read-only. That needs no change."
        )
    start = "Could not ask everything, because the application did not load"
    if any(not database.has_backend and database.error in error for database in facts.databases):
        return ReleaseFinding(f"{start} without its database's backend.")
    if _MISSING_LIBRARY.search(error):
        return ReleaseFinding(f"The application lacks a system library: {error}.", _suggest_library(facts), True)
    if facts.missing:
        start += " with stand-ins for the missing variables"
    elif re.search(r"relation \S+ does not exist|UndefinedTable|UndefinedColumn", error):
        start += " before its migration"
    elif named := advise_on_named_variables(error, setup.environment):
        return ReleaseFinding(f"The application does not load: {error}.", tuple(named), is_sure=True)
    remedy = _name_quoted_variables(error, facts, setup)
    return ReleaseFinding(f"{start}: {error}.", remedy, explains_crash=bool(remedy))


def _suggest_library(facts: ReleaseFacts) -> tuple[str, ...]:
    if facts.is_image:
        return ("in the image: install that library",)
    return ("A build from source installs no system packages. Deploy an image that has the library: see [app.image].",)


def _name_quoted_variables(error: str, facts: ReleaseFacts, setup: ReleaseSetup) -> tuple[str, ...]:
    """Name the variables of [app.environment] whose values are in the error.  The probe has put `$NAME` there."""
    read = {variable.name for variable in facts.variables}
    quoted = dict.fromkeys(re.findall(r"\$(\w+)", error))
    return tuple(
        f"Check {describe_given_value(name, setup.environment)}."
        for name in quoted
        # A value with a placeholder is a part of the cluster's address.
        if name in read and name in setup.environment and "{" not in setup.environment[name]
    )


def _suggest_sqlite_place(file: PurePosixPath, facts: ReleaseFacts, setup: ReleaseSetup) -> tuple[str, ...]:
    """The link comes first, because the build's own commands may load the application."""
    kept = t"~/{file.name}"
    copy = t"([ -e {kept} ] || [ ! -e {file} ] || cp {file} {kept})"
    link = sh(t"mkdir -p {file.parent} && {copy} && ln -sf {kept} {file}")
    moved = _format_code(f'that path = "{setup.home}/{file.name}"', facts)
    return (
        "Keep data in PostgreSQL, and tasks at QUEUE_URL. Or give each machine its own file, which gets no backup:",
        moved if file.is_absolute() else f"[app] add to the start of build: {link}",
    )


def _list_missing_lines(name: str, facts: ReleaseFacts, setup: ReleaseSetup) -> list[str]:
    if found := find_address_part(name):
        cache = [] if setup.has_cache or found[0] == "database" else [_NEEDS_CACHE]
        return [*cache, *_list_address_lines([name], found[:1], setup)]
    if SIGNING_KEY.fullmatch(name) or name in _find_variables(facts, "SECRET_KEY", ""):
        return [_format_new_key(name, setup)]
    if name in facts.engine_variables:
        return [_format_variable(name, facts.engine_variables[name])]
    if name.endswith("ALLOWED_HOSTS"):
        return [_format_hosts(name, facts, setup)]
    if name.endswith("DEBUG"):
        return [_format_variable(name, "" if facts.is_debug_text else "0")]
    return [f"{setup.secrets_file}: {name}=<its value>"]


def _judge_databases(facts: ReleaseFacts, setup: ReleaseSetup) -> Iterator[ReleaseFinding]:
    has_ours = any(each.outcome == "ours" and each.is_main for each in facts.databases)
    for database in facts.databases:
        if database.outcome == "ours" or database.engine_variable in facts.missing:
            continue
        is_sure = database.is_main and not has_ours
        # The lines of `_suggest_database` replace Django's default database, and repair no other one.
        is_replaceable = not has_ours and (database.is_main or facts.framework != "django")
        new_address = _suggest_database(facts, setup) if is_replaceable else ()
        if database.outcome == "other":
            other = {"postgresql": "another PostgreSQL", "sqlite": "SQLite"}.get(database.kind, database.kind)
            text = f"{database.setting} uses {other}, and not this cluster. That data gets no failover and no backup."
            yield ReleaseFinding(text, new_address, is_sure)
        elif not database.has_backend:
            yield replace(_explain_backend(database, facts, setup), is_sure=is_sure)
        else:
            error = database.error.partition(" Is the server running")[0]
            if _WRONG_ADDRESS.search(error):
                remedy = new_address
            elif re.search("does not support SSL|rejected SSL", error):
                remedy = (_format_code("don't require SSL. The connection goes to this machine's own proxy", facts),)
            else:
                remedy = _name_quoted_variables(error, facts, setup)
            yield ReleaseFinding(f"{database.setting} can't connect: {error}.", remedy, is_sure)


def _explain_backend(database: DatabaseFact, facts: ReleaseFacts, setup: ReleaseSetup) -> ReleaseFinding:
    if name := database.engine_variable:
        given = describe_given_value(name, setup.environment)
        text = f"{database.setting} names no backend of Django, because of {given}."
        return ReleaseFinding(text, (_format_variable(name, facts.engine_variables.get(name, "postgresql")),))
    if _MISSING_LIBRARY.search(database.error):
        remedy = _suggest_library(facts)
    elif facts.missing_driver and "psycopg" in database.error:
        remedy = (_format_packages(facts, _PACKAGES.get(facts.missing_driver, facts.missing_driver)),)
    else:
        remedy = _name_quoted_variables(database.error, facts, setup)
    return ReleaseFinding(f"The backend of {database.setting} does not load: {database.error}.", remedy)


def _suggest_database(facts: ReleaseFacts, setup: ReleaseSetup) -> tuple[str, ...]:
    names = [each.name for each in facts.variables]
    lines = _list_address_lines(names, ["database"], setup)
    if facts.has_async_engine:
        lines = [each.replace("{database.url}", "postgresql+asyncpg://{database.location}") for each in lines]
    code = 'in the code: connect to os.environ["DATABASE_URL"]'
    if facts.url_setting.isupper():
        code = _format_code(f'import os; {facts.url_setting} = os.environ["DATABASE_URL"]', facts)
    if facts.framework == "django":
        code = _format_code('import dj_database_url; DATABASES = {"default": dj_database_url.config()}', facts)
        code += f"\n    {_format_packages(facts, 'dj-database-url')}, for that line"
        if any(each.kind != "postgresql" for each in facts.databases):
            lines += [
                _format_variable(*each)
                for each in facts.engine_variables.items()
                if each not in setup.environment.items()
            ]
    driver = _PACKAGES.get(facts.missing_driver, facts.missing_driver)
    first = [_format_packages(facts, driver)] if driver else []
    parts = {found[1] for found in map(find_address_part, names) if found and found[0] == "database"}
    if parts == {"host", "name", "user", "password"} and any(re.search(r"\b5432\b", e.error) for e in facts.databases):
        why = "The cluster is not on port 5432. If the code names that port, remove it there."
        return (why, *lines, *_list_address_lines(["PGPORT"], ["database"], setup))
    if lines and ("url" in parts or {"host", "port", "name", "user", "password"} <= parts):
        return (*first, *lines, f"or {code}", *_list_stage_hints(facts))
    partly = [f"It reads only a part of the address from variables: {', '.join(sorted(parts))}."] if lines else []
    return (*first, code, *partly, *_list_stage_hints(facts))


def _judge_keys(facts: ReleaseFacts, answers: Sequence[ReleaseFacts], setup: ReleaseSetup) -> Iterator[ReleaseFinding]:
    if facts.has_known_fallback:
        place = "the image" if facts.is_image else "git"
        text = f"A key in SECRET_KEY_FALLBACKS is in {place}, empty or a placeholder, so logins can be forged."
        yield ReleaseFinding(text, (_format_code("SECRET_KEY_FALLBACKS = []", facts),), True, faults=("fallback key",))
    for key in facts.keys:
        digests = [
            one for other in answers for each in other.keys if each.setting == key.setting for one in each.digests
        ]
        flaw = "random" if len(set(digests)) > 1 else key.flaw
        if not flaw:
            # The search in the commit misses a key that the code joins, escapes or computes.
            if not key.variable:
                yield ReleaseFinding(f"Could not ask whether {key.setting} is secret, because no variable holds it.")
            continue
        plain = key.setting.upper().replace(".", "_")
        read = _find_variables(facts, key.setting, rf"((DJANGO|FLASK|APP)_)?{re.escape(plain)}")
        # A variable that is set, and is not the key, has been overruled by the code.
        unset = [each for each in read if each not in facts.given_names and not each.endswith(("_FILE", "_PATH"))]
        names = [key.variable] if key.variable in read else unset
        target = re.sub(r"^(SIMPLE_JWT)\.(.*)", r'\1["\2"]', key.setting)
        line = _format_code(f'import os; {target} = os.environ["{plain}"]', facts)
        code = [] if names else [line, *_list_stage_hints(facts)]
        remedy = (*_suggest_new_secret(key, names[0] if names else plain, setup), *code)
        text = _describe_key_flaw(key, flaw, facts)
        yield ReleaseFinding(text, remedy, key.is_used and flaw != "short", faults=(f"{flaw} key {key.setting}",))


def _describe_key_flaw(key: KeyFact, flaw: str, facts: ReleaseFacts) -> str:
    text = _KEY_FLAWS[flaw]
    if facts.is_image:
        text = text.replace("in git", "in the image's files")
    if key.purpose != "signing":
        text = text.replace("logins can be forged", _KEY_HARMS[key.purpose])
    return f"The key {key.setting} {text}."


def _suggest_new_secret(key: KeyFact, variable: str, setup: ReleaseSetup) -> tuple[str, ...]:
    if key.purpose == "signing":
        return (_format_new_key(variable, setup),)
    # A cipher wants its own length and encoding, and a service issues its own keys.
    line = f"{setup.secrets_file}: {variable}=<a new value of the same form>"
    if key.purpose == "encryption":
        return ("Data that the old key has encrypted must be encrypted again, or it can't be read.", line)
    return (line,)


def _judge_debug_and_hosts(facts: ReleaseFacts, setup: ReleaseSetup) -> Iterator[ReleaseFinding]:
    if facts.is_debug:
        names = _find_variables(facts, "DEBUG", r"(\w+_)?DEBUG")
        if names and names[0].upper().endswith("DEBUG"):
            # To Python, each text but the empty one is true.
            is_text = facts.is_debug_text or setup.environment.get(names[0], "").lower() in ("0", "false")
            line = _format_variable(names[0], "" if is_text else "0")
        elif names:
            line = f"[app.environment] give {names[0]} its value for production"
        elif facts.framework == "flask":
            line = f"{_format_variable('FLASK_DEBUG', '0')}, unless the code or app.command switches it on"
        else:
            line = _format_code("DEBUG = False", facts) if facts.framework else "in the code: remove debug=True"
        # Only Flask's own server shows the debugger.
        is_shown = facts.framework != "flask" or facts.server == "flask"
        text = (
            f"DEBUG is on, so {'an error shows your code to visitors' if is_shown else 'error handlers are skipped'}."
        )
        yield ReleaseFinding(text, (line, *_list_stage_hints(facts)), is_shown)
    if refused := [each for each in setup.domains if each in facts.refused_domains]:
        setting = {"django": "ALLOWED_HOSTS", "flask": "TRUSTED_HOSTS"}.get(facts.framework, "allowed_hosts")
        names = _find_variables(facts, setting, r"\w*(ALLOWED|TRUSTED)_HOSTS?|\w*EXTERNAL_HOSTNAME")
        listed = json.dumps([each.lstrip("*") if facts.framework else each for each in setup.domains])
        line = _format_hosts(names[0], facts, setup) if names else _format_code(f"{setting} = {listed}", facts)
        text = f"{setting} refuses {', '.join(refused)}, so visitors get status 400."
        faults = tuple(f"domain {domain}" for domain in refused)
        yield ReleaseFinding(text, (line, *_list_stage_hints(facts)), setup.domains[0] in refused, faults=faults)


def _judge_server(facts: ReleaseFacts) -> Iterator[ReleaseFinding]:
    text = f"The application has WebSocket routes, but {facts.server}"
    if facts.websocket_lack == "library":
        yield ReleaseFinding(f"{text} lacks a library for them.", (_format_packages(facts, "websockets"),), True)
    if facts.websocket_lack == "server":
        command = f'[app] command = "uvicorn {facts.asgi_target or "MODULE:NAME"} --port $PORT"'
        packages = _format_packages(facts, "uvicorn", "websockets")
        yield ReleaseFinding(f"{text} serves only WSGI.", (command, packages), True)
    if facts.has_memory_channels:
        line = _format_code('use channels_redis, with "hosts": [os.environ["QUEUE_URL"]]', facts)
        yield ReleaseFinding("CHANNEL_LAYERS is in memory, so a message reaches only its own process.", (line,))
    if facts.refuses_https_forms:
        line = _format_code('SECURE_PROXY_SSL_HEADER = ("HTTP_X_FORWARDED_PROTO", "https")', facts)
        line = "[app] add --proxy-headers to command" if facts.server == "daphne" else line
        yield ReleaseFinding("Django does not learn that requests came by HTTPS, so forms may get status 403.", (line,))


def _judge_folders(facts: ReleaseFacts, setup: ReleaseSetup) -> Iterator[ReleaseFinding]:
    for folder in facts.folders:
        if folder.is_writable:
            text = f"{folder.setting} is on each machine's own disk. No other machine and no backup gets its files."
        else:
            text = f"{folder.setting} is the read-only folder {folder.path}, so storing a file there fails."
        if _UPLOADS.search(folder.setting):
            remedy = _suggest_bucket(folder, facts, setup) if folder.is_used else (_BUCKET,)
        elif folder.is_writable:
            remedy = ()
        else:
            remedy = ("Only for files that may be lost with a machine:", _suggest_folder(folder, facts, setup))
        yield ReleaseFinding(text, remedy, folder.is_used and not folder.is_writable)


def _suggest_bucket(folder: FolderFact, facts: ReleaseFacts, setup: ReleaseSetup) -> tuple[str, ...]:
    """Return the lines of docs/how-to/uploads.md.  No local folder is offered: the other machines would answer 404."""
    if facts.framework != "django":
        return (_BUCKET, "in the code: store these files there, such as with boto3, or in PostgreSQL")
    options = "".join(f'"{option}": os.environ["{name}"], ' for option, name in _BUCKET_VARIABLES.items())
    options += '"signature_version": "s3v4", "file_overwrite": False'
    storage = f'{{"BACKEND": "storages.backends.s3.S3Storage", "OPTIONS": {{{options}}}}}'
    static = '{"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"}'
    code = f'import os; STORAGES = {{"default": {storage}, "staticfiles": {static}}}'
    if "STORAGES" in facts.storage_settings:
        code = f'import os; STORAGES["default"] = {storage}'
    lines = [
        _BUCKET,
        _format_packages(facts, "django-storages[s3]"),
        *(f"{setup.secrets_file}: {name}=<its value>" for name in _BUCKET_VARIABLES.values()),
        f"{setup.secrets_file}: AWS_REQUEST_CHECKSUM_CALCULATION=when_required",
        f"{setup.secrets_file}: AWS_RESPONSE_CHECKSUM_VALIDATION=when_required",
        _format_code(code, facts),
    ]
    if older := [name for name in facts.storage_settings if name != "STORAGES"]:
        lines.append(_format_code(f"move {' and '.join(older)} into STORAGES, which needs Django 4.2", facts))
    if folder.setting.startswith("the storage of"):
        lines.append("in the code: remove that field's own storage")
    return tuple(lines)


def _suggest_folder(place: FolderFact, facts: ReleaseFacts, setup: ReleaseSetup) -> str:
    name = place.path.rpartition("/")[2].strip(".") or "media"
    pattern = re.escape(place.setting) or rf"{re.escape(name.rstrip('s'))}s?_(DIR|FOLDER|ROOT|PATH)"
    # Only Django's storage is known to make its folder.
    needs_folder = place.setting and facts.framework != "django"
    make = f"\n    [app] add to build: {sh(t'mkdir -p ~/{name}')}" if needs_folder else ""
    if names := _find_variables(facts, place.setting, rf"(\w+_)?{pattern}"):
        return _format_variable(names[0], f"{setup.home}/{name}") + make
    if place.path.startswith("/") or not place.path.strip("./") or place.has_code:
        return _format_code(f'{place.setting or "that path"} = "{setup.home}/{name}"{make}', facts)
    old = place.path
    new = t"~/{name}"
    move = t"" if place.is_file else t"mkdir -p {old} && cp -rnT {old} {new} && rm -r {old} && "
    return f"[app] add to the end of build: {sh(t'{move}ln -sf {new} {old}')}"


def _judge_services(facts: ReleaseFacts, setup: ReleaseSetup) -> Iterator[ReleaseFinding]:
    if facts.has_sqlite_queue:
        text = "Huey keeps its tasks in SQLite, so a machine that is lost takes them along."
        yield ReleaseFinding(text, ('Use RedisHuey, with the url os.environ["QUEUE_URL"].',))
    # The stand-in for a missing variable may be CACHE_URL.
    for setting in facts.queues_at_cache if setup.cache_evicts and not facts.missing else ():
        text = f"{setting} is in the database of CACHE_URL, where a full cache can drop results, jobs and locks."
        yield ReleaseFinding(text, suggest_queue_move(setting, facts), True)
    for each in facts.services:
        text = f"{each.setting} does not answer on {each.error}."
        if not each.has_wrong_address:
            yield ReleaseFinding(text)
            continue
        lines = _list_address_lines((one.name for one in facts.variables), ["cache", "queue"], setup)
        if each.setting.startswith("Celery") and not lines:
            # Celery reads these itself, and prefers them to its settings.
            name = "CELERY_BROKER_URL" if each.setting.endswith("broker") else "CELERY_RESULT_BACKEND"
            lines = _list_address_lines([name], ["queue"], setup)
        lines = lines or [_format_code(f'connect to os.environ["{each.role.upper()}_URL"]', facts)]
        lines += [] if facts.has_redis else [_format_packages(facts, "redis")]
        remedy = (*([] if setup.has_cache else [_NEEDS_CACHE]), *lines)
        yield ReleaseFinding(text, remedy, each.is_misplaced)


def _judge_workers(facts: ReleaseFacts, setup: ReleaseSetup) -> Iterator[ReleaseFinding]:
    if setup.workers is None:
        return
    commands = "\n".join((setup.command, *setup.workers, *setup.jobs))
    # A script of the user's may start any worker, and so may an image's command that is not known here.
    has_unknown = re.search(r"\{cmd\}|\.sh|^(ba)?sh [^-]|^[\w.]*/", setup.command) or any(
        not re.search(r"\b(beat|flower|rqscheduler)\b", e) for e in setup.workers
    )
    for each in facts.queues:
        if not re.search(_WORKERS.get(each.library, re.escape(each.library)), commands):
            lines = [f"[app.workers] {each.library} = {json.dumps(each.command)}"]
            lines += ['[app] add "beat" to run_once'] if each.library == "beat" else []
            lines += [_WORKER_AFTER_CODE] if setup.replaces_release else []
            text = f"The application has tasks for {each.library}, but no worker is known to run them."
            yield ReleaseFinding(text, tuple(lines), each.is_used and not has_unknown)
        elif each.names:
            yield from _judge_queue_names(each, commands, setup.workers, facts.given_names)


def _judge_queue_names(
    queue: QueueFact, commands: str, workers: Sequence[str], variables: Sequence[str]
) -> Iterator[ReleaseFinding]:
    pattern = re.compile(_WORKERS.get(queue.library, re.escape(queue.library)))
    simple = re.split(r"[;&|\n]|\d*>", commands.replace("\\\n", " "))
    heard = [
        list_heard_queues(queue.library, each, queue.default_names, variables)
        for each in simple
        if pattern.search(each)
    ]
    if not (unheard := [name for name in queue.names if not any(name in (each or ()) for each in heard)]):
        return
    what = f"listens on the {queue.library} queue {' or '.join(unheard)}"
    if None in heard:
        yield ReleaseFinding(f"Could not ask whether a worker {what}, because no command names it.")
        return
    # A declared queue may be unused, and Celery can choose another one at each call.
    is_sure = queue.library == "rq" and unheard == queue.names and all(map(pattern.search, workers))
    line = f"[app.workers] change the worker to {json.dumps(queue.command)}"
    yield ReleaseFinding(f"No worker {what}, so tasks there never run.", (line,), is_sure)
