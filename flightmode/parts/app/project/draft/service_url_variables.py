"""Gives the project's variables the addresses of the database, the cache and the site."""

import json
import re
from collections.abc import Mapping, Sequence
from typing import Final

from flightmode.model.app.app_environment_placeholders import list_general_cache_variables
from flightmode.model.web.entry import is_wildcard
from flightmode.parts.app.project.draft.description import ProjectDescription
from flightmode.parts.app.project.draft.env_variables import EnvVariableUse

_OTHER_DATABASE: Final = re.compile(r"TEST|DEV_|REPLICA|MYSQL|MARIA|MONGO|INFLUX|REDIS|SQLITE|LEGACY")
_DATABASE: Final = r"(?:\w+_)?(?:DB|DATABASE|POSTGRES|POSTGRESQL|PG|SQL|RDS|SQLALCHEMY)_{0,2}"
_MAIN: Final = re.compile(r"(DJANGO_|FLASK_|APP_|PROD_)?(DB|DATABASE|POSTGRES|PG|SQL|RDS)")
_PARTS: Final = {
    "host": "HOST|HOSTNAME|SERVER",
    "port": "PORT",
    "user": "USER|USERNAME",
    "password": "PASSWORD|PASS|PWD",
    "name": "NAME|DB|DATABASE",
}
_QUEUES: Final = frozenset(("celery", "rq", "django-rq", "dramatiq", "huey", "arq", "django-q2"))
_RESULTS_IN_REDIS: Final = re.compile(
    r"""(?i:backend)["'\]]*\s*[=:]\s*["']redis://|(?i:result_backend)["'\]]*\s*[=:].*REDIS_UR"""
)
_RQ_WITHOUT_ADDRESS: Final = re.compile(r"(?<!\.py )\brq ?worker\b(?!.* (-u|--url|-c|--config)\b)")
_QUEUE_SETTING: Final = re.compile(r"(BROKER(_URL)?|RESULT_BACKEND)$")
_HAS_CACHE: Final = re.compile(r"RedisCache|django_redis|CACHE_REDIS_|RedisBackend")
_URL_WITHOUT_DATABASE: Final = "redis://:{cache.password}@{cache.host}:{cache.port}"
_OWN: Final = r"(DJANGO_|FLASK_|APP_)?"
_ALLOWED_HOSTS: Final = r"(ALLOWED|TRUSTED)_HOSTS?"
_SITE_URL: Final = rf"{_OWN}((SITE|BASE|PUBLIC|ROOT|APP|FRONTEND|SERVER)_URL|SITE_ROOT)"
_SITE_NAME: Final = rf"{_OWN}((SITE_|PRIMARY_)?DOMAIN(_NAME)?|PRIMARY_HOST)"


def describe_database(variables: Sequence[EnvVariableUse], scheme: str, source: str, draft: ProjectDescription) -> bool:
    """Point the variables at PostgreSQL.  Returns whether the project reads its address at all."""
    main_variables = _filter_main_database(variables)
    url = "{database.url}" if scheme == "postgresql" else f"{scheme}://{{database.location}}"
    values = {use.name: url for use in main_variables if _is_database_url(use)}
    parts = {use.name: f"{{database.{part}}}" for use in main_variables if (part := _classify_url_part(use))}
    if "{database.host}" in parts.values():
        # The drivers read PGPORT themselves, and the cluster is not on their usual port.
        values |= parts if "{database.port}" in parts.values() else parts | {"PGPORT": "{database.port}"}
    if not values:
        return False
    values |= {use.name: engine for use in main_variables if (engine := _choose_engine(use, source, draft))}
    if values.get("DATABASE_URL") == "{database.url}":
        del values["DATABASE_URL"]
    draft.environment |= values
    return True


def _filter_main_database(variables: Sequence[EnvVariableUse]) -> list[EnvVariableUse]:
    """Leave out a second database, such as ANALYTICS_DATABASE_URL beside DATABASE_URL."""

    def is_main(use: EnvVariableUse) -> bool:
        return bool(_MAIN.match(use.name)) or use.keys[:2] == ("DATABASES", "default")

    def is_second(use: EnvVariableUse) -> bool:
        is_alias = use.keys[:1] == ("DATABASES",) and use.keys[1:2] not in ((), ("default",))
        return is_alias or "SQLALCHEMY_BINDS" in use.keys or bool(_OTHER_DATABASE.search(use.name))

    main_variables = [use for use in variables if not is_second(use)]
    address_variables = [use for use in main_variables if _is_database_url(use) or _classify_url_part(use)]
    if any(map(is_main, address_variables)):
        return [use for use in main_variables if is_main(use) or use not in address_variables]
    return main_variables


def _is_database_url(variable: EnvVariableUse) -> bool:
    names = (variable.name, variable.setting_name)
    is_named = any(re.fullmatch(rf"{_DATABASE}(URL|URI|DSN)", name) for name in names)
    is_url = (variable.default or "://").count("://") and not _classify_url_part(variable)
    return bool(is_named and is_url) or variable.keys == ("DATABASES", "default")


def _classify_url_part(variable: EnvVariableUse) -> str:
    if variable.keys[:2] == ("DATABASES", "default") and variable.keys[2:]:
        return variable.setting_name.lower() if variable.setting_name.lower() in _PARTS else ""
    fitting = (part for part, ends in _PARTS.items() if re.fullmatch(f"{_DATABASE}({ends})", variable.name))
    return next(fitting, "")


def _choose_engine(variable: EnvVariableUse, source: str, draft: ProjectDescription) -> str:
    """Only a variable that is named for the kind of the database gets one."""
    if not re.fullmatch(rf"DB|DATABASE|{_DATABASE}(ENGINE|BACKEND|TYPE)", variable.name):
        return ""
    if spelled := re.search(r"(?:==|in) \W*'([\w.]*postgres\w*)'", variable.code):
        return spelled[1]
    if "postg" in (variable.default or ""):
        return ""
    holder = re.escape(variable.keys[0] if len(variable.keys) == 1 else variable.name)
    if spelled := re.search(rf"""\b{holder}(?:\.\w+\(\))* +(?:==|!=|in) [^\n:]*?["']([\w.]*postgres\w*)["']""", source):
        return spelled[1]
    if "ENGINE" not in variable.name + variable.setting_name:
        return ""
    if variable.default is None or "." in variable.default:
        return "django.db.backends.postgresql"
    if re.search(r"""django\.db\.backends\.["'{%]""", source):
        return "postgresql"
    draft.left_out.append(f"the value of {variable.name} that chooses PostgreSQL. Write it into [app.environment].")
    return ""


def choose_url_scheme(packages: frozenset[str], source: str) -> str:
    """Return the start of the database's URL, as the project's code and driver need it."""
    if not any("sqlalchemy" in package or package == "sqlmodel" for package in packages):
        # Code that was written for Heroku may test for its spelling.
        is_tested = re.search(r"""startswith\(["']postgres://""", source)
        return "postgres" if is_tested else "postgresql"
    if re.search(r"""replace\([^)]*["']postgresql\+""", source):
        return "postgresql"
    if "asyncpg" in packages and "create_async_engine" in source:
        return "postgresql+asyncpg"
    has_older = any(package.startswith("psycopg2") for package in packages)
    return "postgresql+psycopg" if "psycopg" in packages and not has_older else "postgresql"


def describe_redis(
    variables: Sequence[EnvVariableUse], packages: frozenset[str], source: str, draft: ProjectDescription
) -> None:
    """For a build from source: point the variables at the queue and the cache, if it can't do without Redis."""
    has_queue = bool(packages & _QUEUES)
    if not (has_queue or any(map(_expects_redis, _list_redis_variables(variables))) or "channels-redis" in packages):
        return
    values = _choose_redis_values(variables, source)
    for use in variables:
        if has_queue and _QUEUE_SETTING.search(use.name) and ("BROKER" in use.name or _may_be_redis(use)):
            values[use.name] = "{queue.url}"
    values |= _choose_library_values(values, packages, source)
    if "celery" in packages:
        # Since kombu 5.7, only its extra `redis` brings both.  That extra's pins could clash with a lock file.
        draft.python_packages += (package for package in ("redis", "packaging") if package not in packages)
    _use_redis(values, variables, source, draft)


def describe_image_redis(
    variables: Sequence[EnvVariableUse],
    packages: frozenset[str],
    source: str,
    addresses: Mapping[str, str],
    draft: ProjectDescription,
    *,
    has_redis: bool,
) -> None:
    """Replace only a Redis that the project declares, or that a variable expects.  Another broker stays.

    `has_redis` says that it declares one, and `addresses` are the declared variables that lead to a store.
    """
    queue_variables = [use for use in variables if packages & _QUEUES and _QUEUE_SETTING.search(use.name)]
    others = {use.name for use in queue_variables if not _may_be_redis(use)}
    queue_variables = [use for use in queue_variables if use.name not in others]
    if not has_redis and not any(map(_expects_redis, (*_list_redis_variables(variables), *queue_variables))):
        return
    values = _choose_redis_values(variables, source) | {use.name: "{queue.url}" for use in queue_variables}
    is_written_out = has_redis and re.search(r"""(?i)broker\w*["'\]]*\s*[=:]\s*["']redis://""", source)
    has_address = any(value.startswith(("{queue.", "{cache.", "redis:")) for value in {**addresses, **values}.values())
    if not others and (is_written_out or not has_address):
        values |= _choose_library_values(values, packages, source)
    if values or has_address:
        _use_redis(values, variables, source, draft)


def _list_redis_variables(variables: Sequence[EnvVariableUse]) -> list[EnvVariableUse]:
    return [use for use in variables if re.search("REDIS|VALKEY|CACHE_URL", use.name)]


def _expects_redis(variable: EnvVariableUse) -> bool:
    return variable.is_required or bool(re.match(r"redis|localhost|127\.", variable.default or ""))


def _may_be_redis(variable: EnvVariableUse) -> bool:
    return "redis" in (variable.default or "redis")


def _choose_redis_values(variables: Sequence[EnvVariableUse], source: str) -> dict[str, str]:
    """Return a value for each variable that is named for a part of Redis's address."""
    redis_variables = _list_redis_variables(variables)
    cache_names = _list_cache_variables(redis_variables)
    values = {}
    for variable in redis_variables:
        if part := _classify_redis_part(variable.name):
            service = "cache" if variable.name in cache_names else "queue"
            is_prefix = part == "url" and _appends_database(variable.name, source)
            values[variable.name] = _URL_WITHOUT_DATABASE if is_prefix else f"{{{service}.{part}}}"
    return values


def _choose_library_values(values: Mapping[str, str], packages: frozenset[str], source: str) -> dict[str, str]:
    """Celery and RQ read these themselves.  Celery's replace an address that the code spells out."""
    own = {}
    if "celery" in packages:
        own["CELERY_BROKER_URL"] = "{queue.url}"
        if _RESULTS_IN_REDIS.search(source):
            own["CELERY_RESULT_BACKEND"] = "{queue.url}"
    if "rq" in packages:
        own["RQ_REDIS_URL"] = _choose_rq_url(values)
    return own


def _use_redis(
    values: Mapping[str, str], variables: Sequence[EnvVariableUse], source: str, draft: ProjectDescription
) -> None:
    draft.environment |= {name: text for name, text in values.items() if name != "CACHE_URL"}
    draft.uses_redis = True
    draft.guesses.append("The project uses Redis or a task queue, so the cluster gets [cache].")
    cache_names = _list_cache_variables(_list_redis_variables(variables))
    general_names = list_general_cache_variables(values)
    if general_names and cache_names.issuperset(general_names):
        # Other code may get the cache's connection, or read that variable later.
        draft.cache_eviction = "volatile-lru"
        draft.guesses.append(
            f"Only your cache reads {', '.join(general_names)}, so a full cache drops the strings there that expire."
        )
    elif _HAS_CACHE.search(source) and not cache_names:
        draft.guesses.append(
            "Your cache seems to share its Redis address with other data, so nothing there is evicted, and "
            '`cache.clear()` may be refused. Give it its own address: "LOCATION": os.environ["CACHE_URL"].'
        )


def describe_rq_worker(commands: str, draft: ProjectDescription) -> None:
    """RQ's own command reads none of the project's variables, and would look for Redis on localhost."""
    if draft.uses_redis and _RQ_WITHOUT_ADDRESS.search(commands) and "RQ_REDIS_URL" not in draft.needed:
        draft.environment.setdefault("RQ_REDIS_URL", _choose_rq_url(draft.environment))


def warn_of_redis_without_password(draft: ProjectDescription) -> None:
    """Compose's Redis mostly has no password, so a project may read only its host."""
    in_redis = {name: text for name, text in draft.environment.items() if re.search(r"\{(queue|cache)\.", text)}
    has_password = any(".password}" in text for text in in_redis.values())
    # A URL of the same family, such as REDIS_URL beside REDIS_HOST, usually takes precedence.
    with_url = {name.rpartition("_")[0] for name, text in in_redis.items() if ".url}" in text}
    hosts = [name for name, text in in_redis.items() if ".host}" in text and name.rpartition("_")[0] not in with_url]
    if hosts and not has_password:
        draft.start_gaps.append(
            f"{hosts[0]} leads to [cache], which needs a password, and no variable for that was found. "
            "Make the code read the whole address from QUEUE_URL or CACHE_URL."
        )


def _list_cache_variables(redis_variables: Sequence[EnvVariableUse]) -> set[str]:
    """Return the variables that are named for a cache, or that only a cache's setting reads."""
    with_other_use = {use.name for use in redis_variables if not any("CACHE" in key.upper() for key in use.keys)}
    return {use.name for use in redis_variables if "CACHE" in use.name or use.name not in with_other_use}


def _appends_database(name: str, source: str) -> bool:
    """Say whether the code adds a database's number to this URL, as in f"{REDIS_URL}/1" or REDIS_URL + "/1"."""
    end_of_lookup = r"""["'](\]|[^(){}\n]*\))"""
    return bool(re.search(rf"""(?i)\b{name}({end_of_lookup})?(\}}| *\+ *f?["'])/[\d{{]""", source))


def _choose_rq_url(values: Mapping[str, str]) -> str:
    """Send the worker where the application queues its jobs.  With only a host, that is database 0."""
    placeholders = set(values.values())
    has_host = bool(placeholders & {"{queue.host}", _URL_WITHOUT_DATABASE})
    has_database = bool(placeholders & {"{queue.url}", "{queue.name}"})
    return "{cache.url}" if has_host and not has_database else "{queue.url}"


def _classify_redis_part(name: str) -> str:
    parts = {"url": "URL|URI|DSN", **_PARTS}
    fitting = (part for part, ends in parts.items() if re.search(f"_({ends})$", name))
    return "" if re.search("TLS|SSL|TEST|SENTINEL", name) else next(fitting, "")


def describe_site(variables: Sequence[EnvVariableUse], domains: Sequence[str], draft: ProjectDescription) -> None:
    """Tell the application its own names.  In an image, a variable that is optional and unset stays so."""
    origins = [f"https://{domain}" for domain in domains]
    host = min(domains, key=is_wildcard, default="").removeprefix("*.")
    _describe_allowed_hosts(variables if domains else (), domains, draft)
    for variable in variables if domains else ():
        names = f"{variable.name} {variable.setting_name}"
        is_local = re.match(r"https?://(localhost|127\.0\.0\.1)", variable.default or "")
        is_wanted = not draft.dockerfile or bool(variable.default) or variable.is_required or variable.is_declared
        is_declared_url = variable.is_declared and (variable.default or "").startswith("http")
        if re.search(r"CSRF_TRUSTED_ORIGINS\b", names):
            draft.environment[variable.name] = _format_list_value(variable, origins)
        elif not is_wanted:
            continue
        elif re.fullmatch(_SITE_URL, variable.name) or (
            variable.name == "FRONTEND_HOST" and (is_local or is_declared_url)
        ):
            if is_local or is_declared_url or not variable.default:
                draft.environment[variable.name] = f"https://{host}"
        elif variable.name.endswith(("SESSION_COOKIE_SECURE", "CSRF_COOKIE_SECURE")) and not draft.dockerfile:
            if secure := {"False": "True", "false": "true", "0": "1"}.get(variable.default or ""):
                draft.environment[variable.name] = secure
        elif re.fullmatch(_SITE_NAME, variable.name) or (
            variable.name == "SERVER_NAME" and "localhost" in variable.code
        ):
            draft.environment[variable.name] = f"https://{host}" if is_local or is_declared_url else host


def _describe_allowed_hosts(
    variables: Sequence[EnvVariableUse], domains: Sequence[str], draft: ProjectDescription
) -> None:
    """A name such as WEBHOOK_ALLOWED_HOSTS may list the hosts that the application may call, so it gets no domain."""
    lists = [
        use
        for use in variables
        if re.search(rf"{_ALLOWED_HOSTS}\b", f"{use.name} {use.setting_name}") and "HEROKU" not in use.name
    ]
    own = [
        use
        for use in lists
        if re.fullmatch(_OWN + _ALLOWED_HOSTS, use.name) or re.fullmatch(_ALLOWED_HOSTS, use.own_setting_name)
    ]
    for use in own:
        draft.environment[use.name] = _format_list_value(use, [domain.lstrip("*") for domain in domains])
    if lists and not own:
        draft.left_out.append(
            f"your domains in {', '.join(sorted({use.name for use in lists}))}. If that lists the site's own names, "
            "and not hosts that it may call, set it in [app.environment]."
        )


def _format_list_value(variable: EnvVariableUse, items: Sequence[str]) -> str:
    if re.match(r"(list|List|set|tuple)\[|.*json\.loads", variable.code):
        return json.dumps(items)
    separator = re.search(r"split\((?:'(.+?)')?\)", variable.code)
    return ((separator[1] or " ") if separator else ",").join(items)
