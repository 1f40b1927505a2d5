"""The extensions that `postgres.extensions` may name, with their packages and preloads."""

import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

PRELOAD: Final = "shared_preload_libraries"
OWN_PACKAGE: Final = re.compile(r"postgresql-\{major\}-[a-z0-9]([a-z0-9.-]*[a-z0-9])?")
"""Names the package of an extension that `KNOWN` lacks."""
_CRON_WORKERS: Final = "cron.use_background_workers"


@dataclass(frozen=True, slots=True)
class ExtensionNeeds:
    """What an extension needs on a node."""

    package: str = ""
    """Its name has `{major}` in it.  Empty if the extension comes with the server."""
    preload: str = ""
    """The library that PostgreSQL must load when it starts, if any."""


def _needs_package(package: str, preload: str = "") -> ExtensionNeeds:
    return ExtensionNeeds(f"postgresql-{{major}}-{package}", preload)


_WITH_THE_SERVER: Final = """amcheck bloom btree_gin btree_gist citext cube dblink dict_int
dict_xsyn earthdistance file_fdw fuzzystrmatch hstore intarray isn lo ltree moddatetime pageinspect
pg_buffercache pg_freespacemap pg_prewarm pg_trgm pg_visibility pg_walinspect pgcrypto pgrowlocks
pgstattuple plpgsql postgres_fdw seg sslinfo tablefunc tcn tsm_system_rows tsm_system_time unaccent
uuid-ossp xml2 autoinc insert_username intagg pg_logicalinspect pg_surgery refint
adminpack old_snapshot"""
_WITH_POSTGIS: Final = """postgis postgis_raster postgis_sfcgal postgis_tiger_geocoder
postgis_topology address_standardizer"""

KNOWN: Final[Mapping[str, ExtensionNeeds]] = {
    **dict.fromkeys(_WITH_THE_SERVER.split(), ExtensionNeeds()),
    **dict.fromkeys(_WITH_POSTGIS.split(), _needs_package("postgis-3")),
    "auto_explain": ExtensionNeeds(preload="auto_explain"),
    "pg_stat_statements": ExtensionNeeds(preload="pg_stat_statements"),
    "h3": _needs_package("h3"),
    "hll": _needs_package("hll"),
    "hypopg": _needs_package("hypopg"),
    "ip4r": _needs_package("ip4r"),
    "orafce": _needs_package("orafce"),
    "pg_cron": _needs_package("cron", "pg_cron"),
    "pg_hint_plan": _needs_package("pg-hint-plan", "pg_hint_plan"),
    "pg_partman": _needs_package("partman"),
    "pg_repack": _needs_package("repack"),
    "pg_similarity": _needs_package("similarity"),
    "pgaudit": _needs_package("pgaudit", "pgaudit"),
    "pgrouting": _needs_package("pgrouting"),
    "pgtap": _needs_package("pgtap"),
    "plperl": ExtensionNeeds("postgresql-plperl-{major}"),
    "plpgsql_check": _needs_package("plpgsql-check"),
    "plpython3u": ExtensionNeeds("postgresql-plpython3-{major}"),
    "pltcl": ExtensionNeeds("postgresql-pltcl-{major}"),
    "rum": _needs_package("rum"),
    "timescaledb": _needs_package("timescaledb", "timescaledb"),
    "vector": _needs_package("pgvector"),
    "wal2json": _needs_package("wal2json"),
}


def look_up_extension(name: str) -> ExtensionNeeds:
    """Return what an entry of `postgres.extensions` needs.  An unlisted one is a package."""
    return KNOWN.get(name) or ExtensionNeeds(name)


def extension_packages(extensions: Iterable[str], major: int) -> tuple[str, ...]:
    """Return the packages of these extensions for one major version, each once."""
    packages = (look_up_extension(name).package.replace("{major}", str(major)) for name in extensions)
    return tuple(dict.fromkeys(filter(None, packages)))


def parse_library_list(setting: str) -> dict[str, str]:
    """Return the entries of a list of libraries by their plain names, without path or suffix."""
    entries = filter(None, (each.strip() for each in setting.split(",")))
    return {each.strip('"').rpartition("/")[2].removesuffix(".so"): each for each in entries}


def installed_extensions(has_files: Collection[str], parameters: Mapping[str, object]) -> list[str]:
    """Return one name for each known package that a server has, unless it would add a preload."""
    loaded = {"", *parse_library_list(str(parameters.get(PRELOAD, "")))}
    found: dict[str, str] = {}
    for name, each in KNOWN.items():
        if each.package and name in has_files and each.preload in loaded:
            found.setdefault(each.package, name)
    return [*found.values()]


def add_preload_libraries(parameters: Mapping[str, str], extensions: Iterable[str]) -> dict[str, str]:
    """Add the extensions' libraries to the user's settings.

    The user's own come first and keep their order, which matters to some libraries.  pg_cron would
    log in at localhost, where each of its jobs fails, so it gets background workers instead.
    """
    key = next((name for name in parameters if name.lower() == PRELOAD), PRELOAD)
    own = parse_library_list(parameters.get(key, ""))
    more = [each for name in extensions if (each := look_up_extension(name).preload) and each not in own]
    if not more:
        return dict(parameters)
    is_unset = not {"cron.host", _CRON_WORKERS}.intersection(map(str.lower, parameters))
    cron = {_CRON_WORKERS: "on"} if "pg_cron" in more and is_unset else {}
    return {**cron, **parameters, key: ", ".join((*own.values(), *dict.fromkeys(more)))}
