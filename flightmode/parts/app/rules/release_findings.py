"""Judges what a built release has said about itself, and names the line that repairs each fault.  Pure."""

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import PurePosixPath
from shlex import quote
from typing import Final

from flightmode.parts.app.release_probe.facts import FolderFact, QueueFact, ReleaseFacts
from flightmode.parts.app.release_probe.variable_names import SIGNING_KEY, find_address_part
from flightmode.parts.app.rules.worker_queues import list_heard_queues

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


@dataclass(frozen=True, slots=True)
class ReleaseFinding:
    """A fault with its remedy.  Only a sure one can stop a deploy."""

    text: str
    remedy: tuple[str, ...] = ()
    is_sure: bool = False

    def __str__(self) -> str:
        return "\n    ".join((self.text, *self.remedy))

    def format_as_item(self) -> str:
        """Return it for an error's list, in which the remedy must stand deeper than the wrapped text."""
        return f"- {self}".replace("\n", "\n  ")


def judge_release(answers: Sequence[ReleaseFacts], setup: ReleaseSetup) -> list[ReleaseFinding]:
    """Return the findings of all machines, each once."""
    found = dict[str, ReleaseFinding]()
    for facts in answers:
        for each in (
            *_judge_load(facts, setup),
            *_judge_databases(facts, setup),
            *_judge_keys(facts, answers, setup),
            *_judge_debug_and_hosts(facts, setup),
            *_judge_server(facts),
            *_judge_folders(facts, setup),
            *_judge_services(facts, setup),
            *_judge_workers(facts, setup),
        ):
            found.setdefault(each.text, replace(each, is_sure=each.is_sure and facts.is_exact))
    return list(found.values())


def _format_variable(name: str, value: str) -> str:
    return f"[app.environment] {name} = {json.dumps(value)}"


def _format_code(code: str, facts: ReleaseFacts) -> str:
    return f"in {facts.settings_file or 'the settings'}: {code}"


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
        yield ReleaseFinding(f"The application does not load without {', '.join(facts.missing)}.", tuple(lines), True)
    if place := facts.refused_write:
        text = f"The application writes to {place.path} while it loads, but that is read-only."
        switches = _find_variables(facts, "", r"\w*LOG\w*_(STDOUT|STDERR|CONSOLE)") if "log" in place.path else []
        remedy = _format_variable(switches[0], "1") if switches else _suggest_folder(place, facts, setup)
        yield ReleaseFinding(text, (remedy,), True)
    if path := facts.refused_sqlite:
        text = f"The application can't write to the SQLite file {path}."
        yield ReleaseFinding(text, _suggest_sqlite_place(PurePosixPath(path), facts, setup), True)
    if module := facts.missing_module:
        remedies = ("[app] add its package to python_packages, or commit the module", *_list_stage_hints(facts))
        if module in _PACKAGES:
            remedies = (f'[app] add "{_PACKAGES[module]}" to python_packages',)
        yield ReleaseFinding(f"The application imports {module}, which the release lacks.", remedies, True)
    if facts.lacks_async_url:
        urls = [each.name for each in facts.variables if find_address_part(each.name) == ("database", "url")]
        name = urls[0] if urls and "DATABASE_URL" not in urls else "DATABASE_URL"
        remedy = _format_variable(name, "postgresql+asyncpg://{database.location}")
        yield ReleaseFinding("SQLAlchemy's async engine needs the driver's name in its URL.", (remedy,), True)
    if facts.load_error:
        how = "with stand-ins for the missing variables" if facts.missing else "before its migration"
        text = f"Could not ask everything, because the application did not load {how}: {facts.load_error}."
        if "in a read-only transaction" in facts.load_error:
            text = "The application writes to its database while it loads, so only its earlier settings were checked."
            yield ReleaseFinding(text, ("Move that write to app.migrate. Otherwise all its processes try it at once.",))
        else:
            yield ReleaseFinding(text)
    else:
        yield from (ReleaseFinding(f"Could not ask about {each}.") for each in facts.unasked)
    if not facts.is_exact:
        yield ReleaseFinding(
            "Could not follow all of app.command, so the server may get other settings than the check."
        )


def _suggest_sqlite_place(file: PurePosixPath, facts: ReleaseFacts, setup: ReleaseSetup) -> tuple[str, ...]:
    """The link comes first, because the build's own commands may load the application."""
    old, new = quote(str(file)), f"~/{quote(file.name)}"
    copy = f"([ -e {new} ] || [ ! -e {old} ] || cp {old} {new})"
    link = f"mkdir -p {quote(str(file.parent))} && {copy} && ln -sf {new} {old}"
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
    if name.endswith("ALLOWED_HOSTS"):
        return [_format_hosts(name, facts, setup)]
    if name.endswith("DEBUG"):
        return [_format_variable(name, "" if facts.is_debug_text else "0")]
    return [f"{setup.secrets_file}: {name}=<its value>"]


def _judge_databases(facts: ReleaseFacts, setup: ReleaseSetup) -> Iterator[ReleaseFinding]:
    has_ours = any(each.outcome == "ours" and each.is_main for each in facts.databases)
    for each in (each for each in facts.databases if each.outcome != "ours"):
        other = {"postgresql": "another PostgreSQL", "sqlite": "SQLite"}.get(each.kind, each.kind)
        text = f"{each.setting} uses {other}, and not this cluster. That data gets no failover and no backup."
        if each.outcome == "fails":
            text = f"{each.setting} can't connect: {each.error.partition(' Is the server running')[0]}."
        yield ReleaseFinding(text, () if has_ours else _suggest_database(facts, setup), each.is_main and not has_ours)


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
        code += '\n    [app] for that line, add "dj-database-url" to python_packages'
        if any(each.kind != "postgresql" for each in facts.databases):
            lines += [
                _format_variable(*each)
                for each in facts.engine_variables.items()
                if each not in setup.environment.items()
            ]
    driver = _PACKAGES.get(facts.missing_driver, facts.missing_driver)
    first = [f'[app] add "{driver}" to python_packages'] if driver else []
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
        text = "A key in SECRET_KEY_FALLBACKS is in git, empty or a placeholder, so logins can be forged."
        yield ReleaseFinding(text, (_format_code("SECRET_KEY_FALLBACKS = []", facts),), True)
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
        remedy = (_format_new_key(names[0] if names else plain, setup), *code)
        yield ReleaseFinding(f"The key {key.setting} {_KEY_FLAWS[flaw]}.", remedy, key.is_used and flaw != "short")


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
        yield ReleaseFinding(text, (line, *_list_stage_hints(facts)), setup.domains[0] in refused)


def _judge_server(facts: ReleaseFacts) -> Iterator[ReleaseFinding]:
    text = f"The application has WebSocket routes, but {facts.server}"
    if facts.websocket_lack == "library":
        yield ReleaseFinding(f"{text} lacks a library for them.", ('[app] add "websockets" to python_packages',), True)
    if facts.websocket_lack == "server":
        command = f'[app] command = "uvicorn {facts.asgi_target or "MODULE:NAME"} --port $PORT"'
        packages = '[app] add "uvicorn" and "websockets" to python_packages'
        yield ReleaseFinding(f"{text} serves only WSGI.", (command, packages), True)
    if facts.has_memory_channels:
        line = _format_code('use channels_redis, with "hosts": [os.environ["QUEUE_URL"]]', facts)
        yield ReleaseFinding("CHANNEL_LAYERS is in memory, so a message reaches only its own process.", (line,))
    if facts.refuses_https_forms:
        line = _format_code('SECURE_PROXY_SSL_HEADER = ("HTTP_X_FORWARDED_PROTO", "https")', facts)
        line = "[app] add --proxy-headers to command" if facts.server == "daphne" else line
        yield ReleaseFinding("Django does not learn that requests came by HTTPS, so forms may get status 403.", (line,))


def _judge_folders(facts: ReleaseFacts, setup: ReleaseSetup) -> Iterator[ReleaseFinding]:
    bucket = "Keep uploads in a bucket: docs/how-to/uploads.md."
    for each in facts.folders:
        if not each.is_writable:
            text = f"{each.setting} is the read-only folder {each.path}, so storing a file there fails."
            remedy = (f"{bucket} Or, for files that only one machine needs:", _suggest_folder(each, facts, setup))
            yield ReleaseFinding(text, remedy, each.is_used)
        else:
            text = f"{each.setting} is on each machine's own disk. No other machine and no backup gets its files."
            yield ReleaseFinding(text, (bucket,))


def _suggest_folder(place: FolderFact, facts: ReleaseFacts, setup: ReleaseSetup) -> str:
    name = place.path.rpartition("/")[2].strip(".") or "media"
    pattern = re.escape(place.setting) or rf"{re.escape(name.rstrip('s'))}s?_(DIR|FOLDER|ROOT|PATH)"
    # Only Django's storage is known to make its folder.
    make = (
        f"\n    [app] add to build: mkdir -p ~/{quote(name)}" if place.setting and facts.framework != "django" else ""
    )
    if names := _find_variables(facts, place.setting, rf"(\w+_)?{pattern}"):
        return _format_variable(names[0], f"{setup.home}/{name}") + make
    if place.path.startswith("/") or not place.path.strip("./") or place.has_code:
        return _format_code(f'{place.setting or "that path"} = "{setup.home}/{name}"{make}', facts)
    old, new = quote(place.path), f"~/{quote(name)}"
    move = "" if place.is_file else f"mkdir -p {old} && cp -rnT {old} {new} && rm -r {old} && "
    return f"[app] add to the end of build: {move}ln -sf {new} {old}"


def _judge_services(facts: ReleaseFacts, setup: ReleaseSetup) -> Iterator[ReleaseFinding]:
    if facts.has_sqlite_queue:
        text = "Huey keeps its tasks in SQLite, so a machine that is lost takes them along."
        yield ReleaseFinding(text, ('Use RedisHuey, with the url os.environ["QUEUE_URL"].',))
    for each in facts.services:
        lines = _list_address_lines((one.name for one in facts.variables), ["cache", "queue"], setup)
        if each.setting.startswith("Celery") and not lines:
            # Celery reads these itself, and prefers them to its settings.
            name = "CELERY_BROKER_URL" if each.setting.endswith("broker") else "CELERY_RESULT_BACKEND"
            lines = _list_address_lines([name], ["queue"], setup)
        lines = lines or [_format_code(f'connect to os.environ["{each.role.upper()}_URL"]', facts)]
        lines += [] if facts.has_redis else ['[app] add "redis" to python_packages']
        remedy = (*([] if setup.has_cache else [_NEEDS_CACHE]), *lines)
        yield ReleaseFinding(f"{each.setting} does not answer on {each.error}.", remedy, each.is_misplaced)


def _judge_workers(facts: ReleaseFacts, setup: ReleaseSetup) -> Iterator[ReleaseFinding]:
    if setup.workers is None:
        return
    commands = "\n".join((setup.command, *setup.workers, *setup.jobs))
    # A script of the user's may start any worker.
    has_unknown = re.search(r"\.sh|^(ba)?sh [^-]|^[\w.]*/", setup.command) or any(
        not re.search(r"\b(beat|flower|rqscheduler)\b", e) for e in setup.workers
    )
    for each in facts.queues:
        if not re.search(_WORKERS.get(each.library, re.escape(each.library)), commands):
            lines = [f"[app.workers] {each.library} = {json.dumps(each.command)}"]
            lines += ['[app] add "beat" to run_once'] if each.library == "beat" else []
            text = f"The application has tasks for {each.library}, but no worker is known to run them."
            yield ReleaseFinding(text, tuple(lines), each.is_used and not has_unknown)
        elif each.names:
            yield from _judge_queue_names(each, commands, setup.workers, facts.given_names)


def _judge_queue_names(
    queue: QueueFact, commands: str, workers: Sequence[str], variables: Sequence[str]
) -> Iterator[ReleaseFinding]:
    pattern = re.compile(_WORKERS.get(queue.library, re.escape(queue.library)))
    simple = re.split(r"[;&|\n]|\d*>", commands.replace("\\\n", " "))
    heard = [list_heard_queues(queue, each, variables) for each in simple if pattern.search(each)]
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
