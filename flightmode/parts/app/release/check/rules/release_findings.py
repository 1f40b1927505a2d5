"""Judges what a built release has said about itself, in the order of `judge_release`.  Pure."""

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import PurePosixPath
from typing import Final

from flightmode.model.app.release_watch import RollbackRisk
from flightmode.model.text.printable import escape_unprintable
from flightmode.parts.app.release.check.probe.facts import DatabaseFact, FolderFact, KeyFact, QueueFact, ReleaseFacts
from flightmode.parts.app.release.check.probe.variable_names import find_address_part
from flightmode.parts.app.release.check.rules.finding import ReleaseFinding, ReleaseSetup
from flightmode.parts.app.release.check.rules.named_variables import advise_on_named_variables, describe_given_value
from flightmode.parts.app.release.check.rules.remedies import (
    ENABLE_CACHE,
    PACKAGE_OF_MODULE,
    USE_BUCKET,
    find_variables,
    format_code,
    format_hosts,
    format_packages,
    format_variable,
    list_address_lines,
    list_missing_lines,
    list_stage_hints,
    name_quoted_variables,
    suggest_bucket,
    suggest_database,
    suggest_folder,
    suggest_library,
    suggest_new_secret,
    suggest_queue_move,
    suggest_sqlite_place,
)
from flightmode.parts.app.workers.rules.queues import list_heard_queues

_WORKER_PATTERNS: Final = {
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
_TEMPORARY: Final = re.compile(r"(?i)(?<![a-z])te?mp(orary)?(?![a-z])")
_WORKER_AFTER_CODE: Final = (
    "If the running release can't start that worker, first deploy with --despite-findings, and then add it. "
    "Tasks wait in their queue meanwhile."
)
_UNUSED_FIELDS: Final = (
    "Or, if no file is ever stored that way, deploy once with --despite-findings. "
    "Later deploys only warn, until a release adds another file field."
)
_LOOPBACK_REMEDIES: Final = (
    "Let that server listen on the machine's private address too, and give the application that address.",
    "Or let the image listen on $PORT, and remove `port` from [app.image].",
)
_SHOWN_FIELDS: Final = 20
_SHOWN_ASSETS: Final = 5
_LONGEST_ASSET_TEXT: Final = 200
_ASSET_REMEDIES: Final = (
    "If a command makes the file, add it to app.build. If that needs Node.js, use [app.frontend].",
    'If the release has the file, name its folder in [app.static], like "/static/" = "staticfiles".',
    "If your Dockerfile makes it, deploy the image: see [app.image].",
)


def judge_release(answers: Sequence[ReleaseFacts], setup: ReleaseSetup) -> list[ReleaseFinding]:
    """Return the findings of all machines, each once."""
    findings = dict[str, ReleaseFinding]()
    for facts in answers:
        startup_findings = [
            replace(finding, explains_crash=finding.explains_crash or finding.is_sure)
            for finding in (*_judge_load(facts, setup), *_judge_databases(facts, setup))
        ]
        sure_if_exact = [
            *startup_findings,
            *_judge_keys(facts, answers, setup),
            *_judge_debug_and_hosts(facts, setup),
            *_judge_server(facts),
            *_judge_services(facts, setup),
            *_judge_workers(facts, setup),
        ]
        for finding in sure_if_exact:
            findings.setdefault(finding.text, replace(finding, is_sure=finding.is_sure and facts.is_exact))
        for finding in _judge_folders(facts, setup):
            findings.setdefault(finding.text, finding)
    return list(findings.values())


def judge_failed_entrypoint(killed_after_s: float | None) -> ReleaseFinding:
    """Return the finding for an ENTRYPOINT that has not started the probe.

    A failure is no definite fault: the script may want a port that the running release has.  But after a kill, a
    migration may be half done, and the next start would repeat that.  The script's output may have secrets.
    """
    if killed_after_s is None:
        text = "The image's ENTRYPOINT has ended without starting the check, which therefore ran without it."
        return ReleaseFinding(text)
    text = f"The image's ENTRYPOINT was killed, because it had not started its command after {killed_after_s:g} s."
    remedy = "If it migrates, see that the database is in order, and give it more time: [app] start_s = 3600"
    return ReleaseFinding(text, (remedy,), is_sure=True)


def judge_removed_tasks(new: Sequence[ReleaseFacts], running: ReleaseFacts) -> Iterator[ReleaseFinding]:
    """Yield a finding if the new release lacks a task that the running one calls.

    During a deploy the old release still serves, while only the new release's workers take tasks.  If the new release
    has not listed its tasks, there is no finding.
    """
    listings = [facts.tasks for facts in new if facts.tasks is not None]
    removed = sorted(set(running.called_tasks).difference(*listings))
    if not listings or not removed:
        return
    yield ReleaseFinding(
        f"The running release still calls {', '.join(removed)}, which the new workers lack. Celery would discard that.",
        ("Keep the task under its old name in this release. Remove it in the next one.",),
        is_sure=True,
    )


def find_task_risk(new: Sequence[ReleaseFacts], running: ReleaseFacts, workers: Sequence[str]) -> RollbackRisk | None:
    """Return why the running release's workers might discard tasks that the new release has queued.

    RQ's tasks can't be listed.  But it discards none: it keeps a job that it can't run among the failed ones.
    """
    listings = [facts.task_signatures for facts in new if facts.task_signatures is not None]
    if listings and running.task_signatures is not None:
        return RollbackRisk.NEW_TASKS if set().union(*listings).difference(running.task_signatures) else None
    return None if all(re.search(r"\brq", worker) for worker in workers) else RollbackRisk.UNKNOWN_TASKS


def judge_page_assets(page: str, unserved: Sequence[str]) -> ReleaseFinding:
    """Return the finding for a page whose stylesheets or scripts are not served.

    `unserved` has a sentence for each file, which begins with its URL.
    """
    shown = "; ".join(escape_unprintable(sentence[:_LONGEST_ASSET_TEXT]) for sentence in unserved[:_SHOWN_ASSETS])
    more = f"; and {len(unserved) - _SHOWN_ASSETS} more" if len(unserved) > _SHOWN_ASSETS else ""
    text = f"The page {page} needs stylesheets or scripts that are not served: {shown}{more}."
    # A query often holds the release's version.
    paths = (sentence.partition(" ")[0].partition("?")[0] for sentence in unserved)
    return ReleaseFinding(text, _ASSET_REMEDIES, is_sure=True, faults=tuple(f"file {path}" for path in paths))


def _judge_load(facts: ReleaseFacts, setup: ReleaseSetup) -> Iterator[ReleaseFinding]:
    if facts.missing:
        lines = dict.fromkeys(line for name in facts.missing for line in list_missing_lines(name, facts, setup))
        text = f"The application does not load without {', '.join(facts.missing)}."
        yield ReleaseFinding(text, tuple(lines), True, faults=tuple(f"variable {name}" for name in facts.missing))
    if place := facts.refused_write:
        text = f"The application writes to {place.path} while it loads, but that is read-only."
        switches = find_variables(facts, "", r"\w*LOG\w*_(STDOUT|STDERR|CONSOLE)") if "log" in place.path else []
        if switches:
            yield ReleaseFinding(text, (format_variable(switches[0], "1"),), True)
        elif not place.is_file and _UPLOADS.search(PurePosixPath(place.path).name):
            yield ReleaseFinding(
                text, (*suggest_bucket(place, facts, setup), "in the code: don't make that folder"), True
            )
        else:
            yield ReleaseFinding(text, (suggest_folder(place, facts, setup),), True)
    if path := facts.refused_sqlite:
        text = f"The application can't write to the SQLite file {path}."
        yield ReleaseFinding(text, suggest_sqlite_place(PurePosixPath(path), facts, setup), True)
    if module := facts.missing_module:
        remedies = ("[app] add its package to python_packages, or commit the module", *list_stage_hints(facts))
        if module in PACKAGE_OF_MODULE:
            remedies = (format_packages(facts, PACKAGE_OF_MODULE[module]),)
        yield ReleaseFinding(f"The application imports {module}, which the release lacks.", remedies, True)
    if facts.lacks_async_url:
        urls = [
            variable.name for variable in facts.variables if find_address_part(variable.name) == ("database", "url")
        ]
        name = urls[0] if urls and "DATABASE_URL" not in urls else "DATABASE_URL"
        remedy = format_variable(name, "postgresql+asyncpg://{database.location}")
        yield ReleaseFinding("SQLAlchemy's async engine needs the driver's name in its URL.", (remedy,), True)
    if facts.load_error:
        yield _explain_load_error(facts, setup)
    else:
        yield from (ReleaseFinding(f"Could not ask about {subject}.") for subject in facts.unasked)
    if not facts.is_exact:
        yield ReleaseFinding(
            "Could not follow all of app.command, so the server may get other settings than the check. "
            "If your start script sets variables, put them into [app.environment] too."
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
        return ReleaseFinding(f"The application lacks a system library: {error}.", suggest_library(facts), True)
    if facts.missing:
        start += " with stand-ins for the missing variables"
    elif re.search(r"relation \S+ does not exist|UndefinedTable|UndefinedColumn", error):
        start += " before its migration"
    elif named := advise_on_named_variables(error, setup.environment):
        return ReleaseFinding(f"The application does not load: {error}.", tuple(named), is_sure=True)
    remedy = name_quoted_variables(error, facts, setup)
    return ReleaseFinding(f"{start}: {error}.", remedy, explains_crash=bool(remedy))


def _judge_databases(facts: ReleaseFacts, setup: ReleaseSetup) -> Iterator[ReleaseFinding]:
    has_ours = any(database.outcome == "ours" and database.is_main for database in facts.databases)
    for database in facts.databases:
        if database.outcome == "ours" or database.engine_variable in facts.missing:
            continue
        is_sure = database.is_main and not has_ours
        # The lines of `suggest_database` replace Django's default database, and repair no other one.
        is_replaceable = not has_ours and (database.is_main or facts.framework != "django")
        new_address = suggest_database(facts, setup) if is_replaceable else ()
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
                remedy = (format_code("don't require SSL. The connection goes to this machine's own proxy", facts),)
            else:
                remedy = name_quoted_variables(error, facts, setup)
            yield ReleaseFinding(f"{database.setting} can't connect: {error}.", remedy, is_sure)


def _explain_backend(database: DatabaseFact, facts: ReleaseFacts, setup: ReleaseSetup) -> ReleaseFinding:
    if name := database.engine_variable:
        given = describe_given_value(name, setup.environment)
        text = f"{database.setting} names no backend of Django, because of {given}."
        return ReleaseFinding(text, (format_variable(name, facts.engine_variables.get(name, "postgresql")),))
    if _MISSING_LIBRARY.search(database.error):
        remedy = suggest_library(facts)
    elif facts.missing_driver and "psycopg" in database.error:
        remedy = (format_packages(facts, PACKAGE_OF_MODULE.get(facts.missing_driver, facts.missing_driver)),)
    else:
        remedy = name_quoted_variables(database.error, facts, setup)
    return ReleaseFinding(f"The backend of {database.setting} does not load: {database.error}.", remedy)


def _judge_keys(facts: ReleaseFacts, answers: Sequence[ReleaseFacts], setup: ReleaseSetup) -> Iterator[ReleaseFinding]:
    if facts.has_known_fallback:
        place = "the image" if facts.is_image else "git"
        text = f"A key in SECRET_KEY_FALLBACKS is in {place}, empty or a placeholder, so logins can be forged."
        yield ReleaseFinding(text, (format_code("SECRET_KEY_FALLBACKS = []", facts),), True, faults=("fallback key",))
    for key in facts.keys:
        digests = [
            digest
            for other in answers
            for other_key in other.keys
            if other_key.setting == key.setting
            for digest in other_key.digests
        ]
        flaw = "random" if len(set(digests)) > 1 else key.flaw
        if not flaw:
            # The search in the commit misses a key that the code joins, escapes or computes.
            if not key.variable:
                yield ReleaseFinding(f"Could not ask whether {key.setting} is secret, because no variable holds it.")
            continue
        plain = key.setting.upper().replace(".", "_")
        read = find_variables(facts, key.setting, rf"((DJANGO|FLASK|APP)_)?{re.escape(plain)}")
        # A variable that is set, and is not the key, has been overruled by the code.
        unset = [name for name in read if name not in facts.given_names and not name.endswith(("_FILE", "_PATH"))]
        names = [key.variable] if key.variable in read else unset
        target = re.sub(r"^(SIMPLE_JWT)\.(.*)", r'\1["\2"]', key.setting)
        line = format_code(f'import os; {target} = os.environ["{plain}"]', facts)
        code = [] if names else [line, *list_stage_hints(facts)]
        remedy = (*suggest_new_secret(key, names[0] if names else plain, setup), *code)
        text = _describe_key_flaw(key, flaw, facts)
        yield ReleaseFinding(text, remedy, key.is_used and flaw != "short", faults=(f"{flaw} key {key.setting}",))


def _describe_key_flaw(key: KeyFact, flaw: str, facts: ReleaseFacts) -> str:
    text = _KEY_FLAWS[flaw]
    if facts.is_image:
        text = text.replace("in git", "in the image's files")
    if key.purpose != "signing":
        text = text.replace("logins can be forged", _KEY_HARMS[key.purpose])
    return f"The key {key.setting} {text}."


def _judge_debug_and_hosts(facts: ReleaseFacts, setup: ReleaseSetup) -> Iterator[ReleaseFinding]:
    if facts.is_debug:
        names = find_variables(facts, "DEBUG", r"(\w+_)?DEBUG")
        if names and names[0].upper().endswith("DEBUG"):
            # To Python, each text but the empty one is true.
            is_text = facts.is_debug_text or setup.environment.get(names[0], "").lower() in ("0", "false")
            line = format_variable(names[0], "" if is_text else "0")
        elif names:
            line = f"[app.environment] give {names[0]} its value for production"
        elif facts.framework == "flask":
            line = f"{format_variable('FLASK_DEBUG', '0')}, unless the code or app.command switches it on"
        else:
            line = format_code("DEBUG = False", facts) if facts.framework else "in the code: remove debug=True"
        # Only Flask's own server shows the debugger.
        is_shown = facts.framework != "flask" or facts.server == "flask"
        text = (
            f"DEBUG is on, so {'an error shows your code to visitors' if is_shown else 'error handlers are skipped'}."
        )
        yield ReleaseFinding(text, (line, *list_stage_hints(facts)), is_shown)
    if refused := [domain for domain in setup.domains if domain in facts.refused_domains]:
        setting = {"django": "ALLOWED_HOSTS", "flask": "TRUSTED_HOSTS"}.get(facts.framework, "allowed_hosts")
        names = find_variables(facts, setting, r"\w*(ALLOWED|TRUSTED)_HOSTS?|\w*EXTERNAL_HOSTNAME")
        listed = json.dumps([domain.lstrip("*") if facts.framework else domain for domain in setup.domains])
        line = format_hosts(names[0], facts, setup) if names else format_code(f"{setting} = {listed}", facts)
        text = f"{setting} refuses {', '.join(refused)}, so visitors get status 400."
        faults = tuple(f"domain {domain}" for domain in refused)
        yield ReleaseFinding(text, (line, *list_stage_hints(facts)), setup.domains[0] in refused, faults=faults)


def _judge_server(facts: ReleaseFacts) -> Iterator[ReleaseFinding]:
    text = f"The application has WebSocket routes, but {facts.server}"
    if facts.websocket_lack == "library":
        yield ReleaseFinding(f"{text} lacks a library for them.", (format_packages(facts, "websockets"),), True)
    if facts.websocket_lack == "server":
        command = f'[app] command = "uvicorn {facts.asgi_target or "MODULE:NAME"} --port $PORT"'
        packages = format_packages(facts, "uvicorn", "websockets")
        yield ReleaseFinding(f"{text} serves only WSGI.", (command, packages), True)
    if facts.has_memory_channels:
        line = format_code('use channels_redis, with "hosts": [os.environ["QUEUE_URL"]]', facts)
        yield ReleaseFinding("CHANNEL_LAYERS is in memory, so a message reaches only its own process.", (line,))
    if facts.refuses_https_forms:
        line = format_code('SECURE_PROXY_SSL_HEADER = ("HTTP_X_FORWARDED_PROTO", "https")', facts)
        line = "[app] add --proxy-headers to command" if facts.server == "daphne" else line
        yield ReleaseFinding("Django does not learn that requests came by HTTPS, so forms may get status 403.", (line,))


def _judge_folders(facts: ReleaseFacts, setup: ReleaseSetup) -> Iterator[ReleaseFinding]:
    for folder in facts.folders:
        if folder.is_writable:
            text = f"{folder.setting} is on each machine's own disk. No other machine and no backup gets its files."
        else:
            text = f"{folder.setting} is the read-only folder {folder.path}, so storing a file there fails."
        if _UPLOADS.search(folder.setting):
            remedy = suggest_bucket(folder, facts, setup) if folder.is_used else (USE_BUCKET,)
        elif folder.is_writable:
            remedy = ()
        else:
            remedy = ("Only for files that may be lost with a machine:", suggest_folder(folder, facts, setup))
        is_exact = facts.is_exact or facts.are_storages_exact
        is_sure = is_exact and folder.is_used and not _may_be_scratch_space(folder, facts)
        faults = tuple(f"{text} {user}" for user in folder.users)
        if folder.users:
            more = f", and {len(folder.users) - _SHOWN_FIELDS} more" if len(folder.users) > _SHOWN_FIELDS else ""
            text += f" It is used by {', '.join(folder.users[:_SHOWN_FIELDS])}{more}."
            remedy = (*remedy, _UNUSED_FIELDS) if is_sure else remedy
        yield ReleaseFinding(text, remedy, is_sure, faults=faults)


def _may_be_scratch_space(folder: FolderFact, facts: ReleaseFacts) -> bool:
    """Whether the folder looks temporary.  A folder of a Django storage never is, because a row names each file."""
    is_temporary = _TEMPORARY.search(folder.setting) or folder.path.startswith(("/tmp", "/var/tmp"))
    return folder.is_writable and facts.framework != "django" and bool(is_temporary)


def _judge_services(facts: ReleaseFacts, setup: ReleaseSetup) -> Iterator[ReleaseFinding]:
    if facts.has_sqlite_queue:
        text = "Huey keeps its tasks in SQLite, so a machine that is lost takes them along."
        yield ReleaseFinding(text, ('Use RedisHuey, with the url os.environ["QUEUE_URL"].',))
    # The stand-in for a missing variable may be CACHE_URL.
    for setting in facts.queues_at_cache if setup.cache_evicts and not facts.missing else ():
        text = f"{setting} is in the database of CACHE_URL, where a full cache can drop results, jobs and locks."
        yield ReleaseFinding(text, suggest_queue_move(setting, facts), True)
    for server in facts.cut_off_servers:
        text = (
            f"{server.setting} is port {server.port} of localhost, which the web server can't reach from its network."
        )
        yield ReleaseFinding(text, _LOOPBACK_REMEDIES, server.is_needed)
    for service in facts.services:
        text = f"{service.setting} does not answer on {service.error}."
        if not service.has_wrong_address:
            yield ReleaseFinding(text)
            continue
        lines = list_address_lines((variable.name for variable in facts.variables), ["cache", "queue"], setup)
        if service.setting.startswith("Celery") and not lines:
            # Celery reads these itself, and prefers them to its settings.
            name = "CELERY_BROKER_URL" if service.setting.endswith("broker") else "CELERY_RESULT_BACKEND"
            lines = list_address_lines([name], ["queue"], setup)
        lines = lines or [format_code(f'connect to os.environ["{service.role.upper()}_URL"]', facts)]
        lines += [] if facts.has_redis else [format_packages(facts, "redis")]
        remedy = (*([] if setup.has_cache else [ENABLE_CACHE]), *lines)
        yield ReleaseFinding(text, remedy, service.is_misplaced)


def _judge_workers(facts: ReleaseFacts, setup: ReleaseSetup) -> Iterator[ReleaseFinding]:
    if setup.workers is None:
        return
    commands = "\n".join((setup.command, *setup.workers, *setup.jobs))
    # A script of the user's may start any worker, and so may an image's command that is not known here.
    has_script = setup.entrypoint or re.search(r"\{cmd\}|\.sh|^(ba)?sh [^-]|^[\w.]*/", setup.command)
    has_unknown = has_script or any(not re.search(r"\b(beat|flower|rqscheduler)\b", worker) for worker in setup.workers)
    for queue in facts.queues:
        if not re.search(_WORKER_PATTERNS.get(queue.library, re.escape(queue.library)), commands):
            lines = [f"[app.workers] {queue.library} = {json.dumps(queue.command)}"]
            lines += ['[app] add "beat" to run_once'] if queue.library == "beat" else []
            lines += [_WORKER_AFTER_CODE] if setup.replaces_release else []
            text = f"The application has tasks for {queue.library}, but no worker is known to run them."
            if has_script:
                text += " If your start script does, add nothing."
            yield ReleaseFinding(text, tuple(lines), queue.is_used and not has_unknown)
        elif queue.names:
            yield from _judge_queue_names(queue, commands, setup.workers, facts.given_names)


def _judge_queue_names(
    queue: QueueFact, commands: str, workers: Sequence[str], variables: Sequence[str]
) -> Iterator[ReleaseFinding]:
    pattern = re.compile(_WORKER_PATTERNS.get(queue.library, re.escape(queue.library)))
    simple = re.split(r"[;&|\n]|\d*>", commands.replace("\\\n", " "))
    heard = [
        list_heard_queues(queue.library, command, queue.default_names, variables)
        for command in simple
        if pattern.search(command)
    ]
    if not (unheard := [name for name in queue.names if not any(name in (names or ()) for names in heard)]):
        return
    what = f"listens on the {queue.library} queue {' or '.join(unheard)}"
    if None in heard:
        yield ReleaseFinding(f"Could not ask whether a worker {what}, because no command names it.")
        return
    # A declared queue may be unused, and Celery can choose another one at each call.
    is_sure = queue.library == "rq" and unheard == queue.names and all(map(pattern.search, workers))
    line = f"[app.workers] change the worker to {json.dumps(queue.command)}"
    yield ReleaseFinding(f"No worker {what}, so tasks there never run.", (line,), is_sure)
