"""The remedies of findings: lines that the user can paste into flightmode.toml, the secrets or the code.  Pure."""

import json
import re
from collections.abc import Iterable, Sequence
from pathlib import PurePosixPath
from typing import Final

from flightmode.model.app.uploads import BUCKET_VARIABLE, KEY_FILES, KEY_VARIABLES
from flightmode.parts.app.release.check.probe.facts import FolderFact, KeyFact, ReleaseFacts
from flightmode.parts.app.release.check.probe.variable_names import SIGNING_KEY, find_address_part
from flightmode.parts.app.release.check.rules.finding import ReleaseSetup
from flightmode.parts.app.release.check.rules.named_variables import describe_given_value
from flightmode.shell_template import sh

_STAGE: Final = r"((DJANGO|FLASK|APP)_)?(ENV|ENVIRONMENT|MODE|STAGE|CONFIG|SETTINGS)|\w*(PROD|PRODUCTION|HEROKU)|DYNO"
PACKAGE_OF_MODULE: Final = {
    "psycopg2": "psycopg2-binary",
    "psycopg": "psycopg[binary]",
    "pkg_resources": "setuptools<81",
}
ENABLE_CACHE: Final = "[cache] memory_mb = 256"
USE_BUCKET: Final = "Keep uploads in a bucket, which outlives a machine: docs/how-to/uploads.md."
_ADDRESS_OPTIONS: Final = {"endpoint_url": "AWS_S3_ENDPOINT_URL", "region_name": "AWS_S3_REGION_NAME"}
_BOTO3_OPTIONS: Final = {
    **_ADDRESS_OPTIONS,
    "aws_access_key_id": KEY_VARIABLES[0],
    "aws_secret_access_key": KEY_VARIABLES[1],
}
_DJANGO_OPTIONS: Final = {
    "bucket_name": BUCKET_VARIABLE,
    **_ADDRESS_OPTIONS,
    "addressing_style": "AWS_S3_ADDRESSING_STYLE",
    # Without these two, django-storages prefers the setting AWS_ACCESS_KEY_ID, which may be the key for mail.
    "access_key": KEY_VARIABLES[0],
    "secret_key": KEY_VARIABLES[1],
}
_ADD_BUCKET: Final = (
    '[uploads] bucket = "<its name>"',
    '[uploads] endpoint = "<its host name>"',
    '[uploads] region = "<its region>"',
    f"{' and '.join(KEY_FILES)} in the secrets directory, with mode 0600: a key for that bucket alone",
)
_MOVE_FILES: Final = "If customers have uploaded files already, move them into the bucket as that page says."
_QUEUE_URL: Final = 'os.environ["QUEUE_URL"]'
_QUEUE_CODE: Final = {
    "Celery's broker": f"Celery's broker_url = {_QUEUE_URL}",
    "Celery's result backend": f"Celery's result_backend = {_QUEUE_URL}",
    "RQ's Redis": f"Queue(connection=Redis.from_url({_QUEUE_URL}))",
    "arq's Redis": f"RedisSettings.from_dsn({_QUEUE_URL})",
    "CHANNEL_LAYERS": f'"hosts": [{_QUEUE_URL}] in CHANNEL_LAYERS',
    "Q_CLUSTER": f'"redis": {_QUEUE_URL} in Q_CLUSTER, without "django_redis"',
}
_DJANGO_QUEUE_CODE: Final = {
    "Celery's broker": f"CELERY_BROKER_URL = {_QUEUE_URL}",
    "Celery's result backend": f"CELERY_RESULT_BACKEND = {_QUEUE_URL}",
    "RQ's Redis": f'{{"URL": {_QUEUE_URL}}} for each of RQ_QUEUES',
}
_CELERY_VARIABLES: Final = {"Celery's broker": "CELERY_BROKER_URL", "Celery's result backend": "CELERY_RESULT_BACKEND"}
"""Celery reads these itself, and prefers them to its settings."""


def format_variable(name: str, value: str) -> str:
    """Return a line for [app.environment]."""
    return f"[app.environment] {name} = {json.dumps(value)}"


def format_code(code: str, facts: ReleaseFacts) -> str:
    """Return a line for the application's settings file."""
    return f"in {facts.settings_file or 'the settings'}: {code}"


def format_packages(facts: ReleaseFacts, *names: str) -> str:
    listed = " and ".join(map(json.dumps, names))
    return f"in the image: install {listed}" if facts.is_image else f"[app] add {listed} to python_packages"


def _format_new_key(name: str, setup: ReleaseSetup) -> str:
    return f"{setup.secrets_file}: {name}=<the output of `openssl rand -hex 32`>"


def format_hosts(name: str, facts: ReleaseFacts, setup: ReleaseSetup) -> str:
    if facts.framework:
        return format_variable(name, ",".join(domain.lstrip("*") for domain in setup.domains))
    return format_variable(name, json.dumps(list(setup.domains)))


def find_variables(facts: ReleaseFacts, setting: str, pattern: str) -> list[str]:
    """Return the variables that were read for the setting and match the pattern, or else those that do either."""
    if setting in facts.fixed_settings:
        return []
    read_for_setting = [variable.name for variable in facts.variables if setting and variable.setting == setting]
    named = [variable.name for variable in facts.variables if re.fullmatch(pattern, variable.name, re.IGNORECASE)]
    return list(dict.fromkeys([name for name in read_for_setting if name in named] or read_for_setting or named))


def list_address_lines(names: Iterable[str], services: Sequence[str], setup: ReleaseSetup) -> list[str]:
    """Return the lines that these variables still need to lead to one of the services."""
    lines = []
    for name in dict.fromkeys(names):
        address = find_address_part(name)
        if address and address[0] in services and name not in ("DATABASE_URL", "CACHE_URL", "QUEUE_URL"):
            is_done = re.search(rf"\{{\w+\.({address[1]}|location)\}}", setup.environment.get(name, ""))
            lines += [] if is_done else [format_variable(name, f"{{{address[0]}.{address[1]}}}")]
    return lines


def list_stage_hints(facts: ReleaseFacts) -> list[str]:
    """Return a hint if the application may have loaded its settings for development, which would be the real cause."""
    if facts.production_settings:
        return [f"or better: {format_variable('DJANGO_SETTINGS_MODULE', facts.production_settings)}"]
    names = sorted(
        {variable.name for variable in facts.variables if not variable.is_set and re.fullmatch(_STAGE, variable.name)}
    )
    return [f"It also reads {', '.join(names)}. If that chooses production's settings, set it first."] if names else []


def list_missing_lines(name: str, facts: ReleaseFacts, setup: ReleaseSetup) -> list[str]:
    """Return the lines that give a missing variable its value."""
    if address := find_address_part(name):
        cache = [] if setup.has_cache or address[0] == "database" else [ENABLE_CACHE]
        return [*cache, *list_address_lines([name], address[:1], setup)]
    if SIGNING_KEY.fullmatch(name) or name in find_variables(facts, "SECRET_KEY", ""):
        return [_format_new_key(name, setup)]
    if name in facts.engine_variables:
        return [format_variable(name, facts.engine_variables[name])]
    if name.endswith("ALLOWED_HOSTS"):
        return [format_hosts(name, facts, setup)]
    if name.endswith("DEBUG"):
        return [format_variable(name, "" if facts.is_debug_text else "0")]
    return [f"{setup.secrets_file}: {name}=<its value>"]


def name_quoted_variables(error: str, facts: ReleaseFacts, setup: ReleaseSetup) -> tuple[str, ...]:
    """Name the variables of [app.environment] whose values are in the error.  The probe has put `$NAME` there."""
    read = {variable.name for variable in facts.variables}
    quoted = dict.fromkeys(re.findall(r"\$(\w+)", error))
    return tuple(
        f"Check {describe_given_value(name, setup.environment)}."
        for name in quoted
        # A value with a placeholder is a part of the cluster's address.
        if name in read and name in setup.environment and "{" not in setup.environment[name]
    )


def suggest_library(facts: ReleaseFacts) -> tuple[str, ...]:
    if facts.is_image:
        return ("in the image: install that library",)
    return ("A build from source installs no system packages. Deploy an image that has the library: see [app.image].",)


def suggest_sqlite_place(file: PurePosixPath, facts: ReleaseFacts, setup: ReleaseSetup) -> tuple[str, ...]:
    """The link goes at the start of `app.build`, because the build's own commands may load the application."""
    kept = t"~/{file.name}"
    copy = t"([ -e {kept} ] || [ ! -e {file} ] || cp {file} {kept})"
    link = sh(t"mkdir -p {file.parent} && {copy} && ln -sf {kept} {file}")
    moved = format_code(f'that path = "{setup.home}/{file.name}"', facts)
    return (
        "Keep data in PostgreSQL, and tasks at QUEUE_URL. Or give each machine its own file, which gets no backup:",
        moved if file.is_absolute() else f"[app] add to the start of build: {link}",
    )


def suggest_database(facts: ReleaseFacts, setup: ReleaseSetup) -> tuple[str, ...]:
    """Return the lines that point the application's main database at the cluster."""
    names = [variable.name for variable in facts.variables]
    lines = list_address_lines(names, ["database"], setup)
    if facts.has_async_engine:
        lines = [line.replace("{database.url}", "postgresql+asyncpg://{database.location}") for line in lines]
    code = 'in the code: connect to os.environ["DATABASE_URL"]'
    if facts.url_setting.isupper():
        code = format_code(f'import os; {facts.url_setting} = os.environ["DATABASE_URL"]', facts)
    if facts.framework == "django":
        code = format_code('import dj_database_url; DATABASES = {"default": dj_database_url.config()}', facts)
        code += f"\n    {format_packages(facts, 'dj-database-url')}, for that line"
        if any(database.kind != "postgresql" for database in facts.databases):
            lines += [
                format_variable(*pair)
                for pair in facts.engine_variables.items()
                if pair not in setup.environment.items()
            ]
    driver = PACKAGE_OF_MODULE.get(facts.missing_driver, facts.missing_driver)
    first = [format_packages(facts, driver)] if driver else []
    parts = {address[1] for address in map(find_address_part, names) if address and address[0] == "database"}
    if parts == {"host", "name", "user", "password"} and any(
        re.search(r"\b5432\b", database.error) for database in facts.databases
    ):
        why = "The cluster is not on port 5432. If the code names that port, remove it there."
        return (why, *lines, *list_address_lines(["PGPORT"], ["database"], setup))
    if lines and ("url" in parts or {"host", "port", "name", "user", "password"} <= parts):
        return (*first, *lines, f"or {code}", *list_stage_hints(facts))
    partly = [f"It reads only a part of the address from variables: {', '.join(sorted(parts))}."] if lines else []
    return (*first, code, *partly, *list_stage_hints(facts))


def suggest_new_secret(key: KeyFact, variable: str, setup: ReleaseSetup) -> tuple[str, ...]:
    if key.purpose == "signing":
        return (_format_new_key(variable, setup),)
    # A cipher wants its own length and encoding, and a service issues its own keys.
    line = f"{setup.secrets_file}: {variable}=<a new value of the same form>"
    if key.purpose == "encryption":
        return ("Data that the old key has encrypted must be encrypted again, or it can't be read.", line)
    return (line,)


def suggest_bucket(folder: FolderFact, facts: ReleaseFacts, setup: ReleaseSetup) -> tuple[str, ...]:
    """Return the lines of docs/how-to/uploads.md.  No local folder is offered: the other machines would answer 404."""
    lines = [USE_BUCKET, *(() if setup.has_bucket else _ADD_BUCKET)]
    lines += [_MOVE_FILES] if folder.is_writable and setup.replaces_release else []
    if facts.framework != "django":
        arguments = ", ".join(f'{option}=os.environ["{name}"]' for option, name in _BOTO3_OPTIONS.items())
        upload = f'boto3.client("s3", {arguments}).upload_fileobj(file, os.environ["{BUCKET_VARIABLE}"], name)'
        return (*lines, format_packages(facts, "boto3"), f"in the code: store each file with {upload}")
    options = "".join(f'"{option}": os.environ["{name}"], ' for option, name in _DJANGO_OPTIONS.items())
    options += '"signature_version": "s3v4", "file_overwrite": False'
    storage = f'{{"BACKEND": "storages.backends.s3.S3Storage", "OPTIONS": {{{options}}}}}'
    static = '{"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"}'
    code = f'import os; STORAGES = {{"default": {storage}, "staticfiles": {static}}}'
    if "STORAGES" in facts.storage_settings:
        code = f'import os; STORAGES["default"] = {storage}'
    lines += [format_packages(facts, "django-storages[s3]"), format_code(code, facts)]
    if older := [name for name in facts.storage_settings if name != "STORAGES"]:
        lines.append(format_code(f"move {' and '.join(older)} into STORAGES, which needs Django 4.2", facts))
    if folder.setting.startswith("the storage of"):
        lines.append("in the code: remove that field's own storage")
    return tuple(lines)


def suggest_folder(place: FolderFact, facts: ReleaseFacts, setup: ReleaseSetup) -> str:
    name = place.path.rpartition("/")[2].strip(".") or "media"
    pattern = re.escape(place.setting) or rf"{re.escape(name.rstrip('s'))}s?_(DIR|FOLDER|ROOT|PATH)"
    # Only Django's storage is known to make its folder.
    needs_folder = place.setting and facts.framework != "django"
    make = f"\n    [app] add to build: {sh(t'mkdir -p ~/{name}')}" if needs_folder else ""
    if names := find_variables(facts, place.setting, rf"(\w+_)?{pattern}"):
        return format_variable(names[0], f"{setup.home}/{name}") + make
    if place.path.startswith("/") or not place.path.strip("./") or place.has_code:
        return format_code(f'{place.setting or "that path"} = "{setup.home}/{name}"{make}', facts)
    old = place.path
    new = t"~/{name}"
    move = t"" if place.is_file else t"mkdir -p {old} && cp -rnT {old} {new} && rm -r {old} && "
    return f"[app] add to the end of build: {sh(t'{move}ln -sf {new} {old}')}"


def suggest_queue_move(setting: str, facts: ReleaseFacts) -> tuple[str, ...]:
    """Return the remedy for one of `facts.queues_at_cache`."""
    if (variable := _CELERY_VARIABLES.get(setting)) in facts.cache_variables:
        line = f'[app.environment] {variable} = "{{queue.url}}", in place of its present value'
    else:
        codes = _QUEUE_CODE | _DJANGO_QUEUE_CODE if facts.framework == "django" else _QUEUE_CODE
        line = f"in the code: {codes.get(setting, f'give {setting} the URL {_QUEUE_URL}')}"
    return (line, 'or, while tasks still wait there: [cache] eviction = "noeviction"')
