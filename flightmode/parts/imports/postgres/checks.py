"""Decides whether an import can work, and what the operator must know about it.  Pure."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from flightmode.model.postgres.major_upgrade import NEWEST_MAJOR
from flightmode.parts.imports.postgres.copy_database_settings import LOCALES, is_like_c_locale
from flightmode.parts.imports.postgres.excluded_object_dependents import find_omission_obstacles
from flightmode.parts.imports.postgres.fact_types import ImportRequest, SourceFacts, TargetFacts, format_name_list
from flightmode.parts.imports.postgres.locales import describe_locale_change, find_locale_obstacles, list_needed_locales
from flightmode.parts.imports.postgres.role_checks import find_role_obstacles, list_role_notes
from flightmode.parts.imports.postgres.search_path_dependents import (
    find_path_bound_functions,
    find_shared_inheritors,
    find_unrefreshable_views,
)
from flightmode.parts.imports.postgres.source_inspection import OLDEST
from flightmode.shell_template import sh

FIXED_PATH_SINCE: Final = 17
"""From this version on, ANALYZE, REINDEX and REFRESH ignore the session's `search_path`."""
_WAL_BYTES: Final = 2**30
"""PostgreSQL's default of max_wal_size."""
KEPT_FREE: Final = 0.05
"""The part of the disk that an import never uses."""
_HARMLESS: Final = ("pg_stat_statements",)
"""Not marked as trusted, but most providers install it unasked."""


def list_changed_keys(before: Mapping[str, object], after: Mapping[str, object]) -> list[str]:
    """Return the keys that were added, removed or changed."""
    return sorted(name for name in {*before, *after} if before.get(name) != after.get(name))


def list_path_bound_functions(theirs: SourceFacts, major: int) -> list[str]:
    """Name the functions that keep the database's `search_path` as their own on our version."""
    if not theirs.major < FIXED_PATH_SINCE <= major:
        return []
    return find_path_bound_functions(theirs.definitions, theirs.visible, theirs.helpers)


def needed_disk_bytes(theirs: SourceFacts, ours: TargetFacts) -> int:
    """Return the room for the tables, their compressed dump, the WAL and the disk's reserve."""
    size = theirs.size_bytes
    return size + size // 2 + min(size, _WAL_BYTES) + int(ours.disk_bytes * KEPT_FREE)


def find_import_obstacles(theirs: SourceFacts, ours: TargetFacts, request: ImportRequest) -> Iterator[str]:
    """Yield each reason why the import can't begin, with its remedy."""
    if theirs.major < OLDEST:
        yield f"The source runs PostgreSQL {theirs.major}. An import needs {OLDEST} or later."
    if theirs.major > NEWEST_MAJOR:
        yield (
            f"The source runs PostgreSQL {theirs.major}, and a dump can't go to an older version. "
            f"This release of Flightmode supports {NEWEST_MAJOR} at most, so it can't import this database."
        )
    elif theirs.major > ours.major:
        yield (
            f"The source runs PostgreSQL {theirs.major}, and this cluster runs {ours.major}. "
            f"A dump can't go to an older version: use a cluster with {theirs.major} or later."
        )
    if theirs.is_replica and request.needs_idle_source:
        yield (
            "The source is a read replica, which can't show that it has all of its primary's writes. "
            "Import from the primary. For a trial copy, or if the primary is gone, add --accept writes."
        )
    if ours.in_the_way:
        yield describe_nonempty_target(str(request.database), ours.in_the_way)
    if request.owner not in ours.roles:
        yield f"The role {request.owner} does not exist yet: run `flightmode provision`."
    if ours.owner_is_superuser:
        yield (
            f"The owner {request.owner} can act as a superuser, so the source's code would too. "
            "Name another owner in [databases]."
        )
    if (needed := needed_disk_bytes(theirs, ours)) > ours.free_bytes:
        yield (
            f"The import needs {needed / 2**30:.1f} GiB of free disk, and the primary has "
            f"{ours.free_bytes / 2**30:.1f} GiB. Enlarge the disks of the database nodes."
        )
    yield from _find_extension_obstacles(theirs, ours, request)
    yield from _find_object_obstacles(theirs, ours)
    yield from _find_setting_obstacles(theirs, ours)
    yield from find_locale_obstacles(theirs, ours, request)
    yield from find_omission_obstacles(theirs, request)
    if request.owner in ours.roles:
        yield from find_role_obstacles(theirs, ours, request)
    if request.follow and theirs.cannot_follow:
        why = "; ".join(theirs.cannot_follow)
        yield f"The source can't be followed: {why}. {theirs.provider.to_follow}."
    if request.follow and ours.free_workers < 1:
        yield "This cluster can run no more subscriptions: raise max_logical_replication_workers."


def describe_nonempty_target(database: str, objects: Iterable[str]) -> str:
    """Say that the target database has objects, which an import never overwrites."""
    return (
        f"The database {database} is not empty: it has {format_name_list(objects)}. If you don't need them, "
        "drop the database in `flightmode psql postgres --superuser`."
    )


def _find_extension_obstacles(theirs: SourceFacts, ours: TargetFacts, request: ImportRequest) -> Iterator[str]:
    for each in theirs.extensions:
        offer = ours.offered.get(each.name)
        otherwise = f"If you don't use it, add {sh(t'--exclude-extension {each.name}')}."
        if offer is None:
            yield (f"The primary lacks the extension {each.name}. Install it on every database node. " + otherwise)
        elif not offer.is_trusted and each.name not in (*request.extensions, *_HARMLESS):
            yield (
                f"Only a superuser may create the extension {each.name}. To allow it, add it to "
                f"databases.{request.database}.extensions in flightmode.toml. {otherwise}"
            )


def _find_object_obstacles(theirs: SourceFacts, ours: TargetFacts) -> Iterator[str]:
    if theirs.unreadable:
        yield (
            f"Your role can't read all of {format_name_list(theirs.unreadable)}. It needs SELECT, and "
            "BYPASSRLS where row security hides rows. Or leave them out with --exclude-schema."
        )
    if theirs.need_superuser:
        yield (
            f"Only a superuser can create {format_name_list(theirs.need_superuser)}, and an import runs "
            "nothing of the source as one. Leave their schema out with --exclude-schema."
        )
    if missing := [each for each in theirs.policy_roles if each not in ours.roles]:
        yield (
            f"Row security policies name roles that this cluster lacks: {format_name_list(missing)}. "
            "Run CREATE ROLE for each in `flightmode psql --superuser`."
        )
    if missing := [each for each in theirs.collations if each not in ours.collations]:
        yield (
            f"Columns use collations that this cluster lacks: {format_name_list(missing)}. Generate these "
            "locales on every database node, and run pg_import_system_collations in template0."
        )


def _find_setting_obstacles(theirs: SourceFacts, ours: TargetFacts) -> Iterator[str]:
    if refused := [each for each in ours.refused_settings if each not in LOCALES]:
        yield (
            f"This cluster does not accept the source's {_format_settings(theirs, refused)}. "
            "Choose a value that both know, with ALTER DATABASE … SET on the source."
        )
    lacking = [each for each in ours.refused_settings if each in LOCALES and theirs.settings[each] not in ours.recipes]
    if needed := [each for each in lacking if not is_like_c_locale(each, theirs.settings[each])]:
        yield (
            f"The primary lacks the locale of {_format_settings(theirs, needed)}, so amounts and dates "
            "would be read and written differently. Generate it on every database node, and "
            "restart PostgreSQL. If you use neither money nor to_char() nor to_number(), set it "
            "to 'C' with ALTER DATABASE … SET on the source."
        )
    if theirs.hidden_settings:
        yield (
            f"Your role has its own {format_name_list(theirs.hidden_settings)}, which hides the value that "
            f"{theirs.role.name} gets. Import as {theirs.role.name}, or store its value on the "
            "source with ALTER ROLE … SET."
        )
    if shared := find_shared_inheritors(theirs.definitions, theirs.visible, theirs.helpers):
        yield (
            f"These functions name objects without a schema: {format_name_list(shared)}. The import must run "
            "them, but they also get another search_path from a function that calls them. "
            "Write the schemas into them on the source, or run ALTER FUNCTION … SET search_path."
        )
    is_new = theirs.major < FIXED_PATH_SINCE <= ours.major
    if is_new and (found := find_unrefreshable_views(theirs.definitions, theirs.visible)):
        yield (
            f"PostgreSQL {ours.major} refreshes without your search_path, and a query in "
            f"{format_name_list(found)} needs it. Write the schemas into that query on the source."
        )


def _format_settings(theirs: SourceFacts, names: Iterable[str]) -> str:
    return format_name_list(f"{each} = {theirs.settings[each]}" for each in names)


def list_import_notes(theirs: SourceFacts, ours: TargetFacts, request: ImportRequest) -> Iterator[str]:
    """Yield what will differ from the source, and what can go wrong later."""
    if change := describe_locale_change(theirs, ours):
        yield change
    if needed := list_needed_locales(theirs, ours):
        yield f"The import generates the locale {format_name_list(needed)} on every database node."
    if theirs.encoding != "UTF8":
        yield f"The database keeps the encoding {theirs.encoding}."
    for each in theirs.extensions:
        if (offer := ours.offered.get(each.name)) and offer.version != each.version:
            yield f"The extension {each.name} changes from {each.version} to {offer.version}."
    left_out = [f"schema {each}" for each in theirs.excluded_schemas]
    left_out += [f"extension {each.name}" for each in theirs.excluded_extensions]
    if left_out or theirs.skipped:
        yield f"Not imported: {', '.join((*left_out, *theirs.skipped))}."
    if theirs.other_roles:
        yield (
            f"{request.owner} will own everything. These roles and their rights are not "
            f"imported: {format_name_list(theirs.other_roles)}."
        )
    if open_ := [each for each in theirs.tables if each.has_row_security and not each.is_forced]:
        yield (
            f"Row security does not restrict an owner, so {request.owner} will see all rows of "
            f"{format_name_list(open_)}. If your application relies on it, give it another role."
        )
    yield from list_role_notes(theirs, request)
    if kept := list_path_bound_functions(theirs, ours.major):
        yield (
            f"PostgreSQL {ours.major} maintains indexes and materialized views without your "
            f"search_path. So these functions get it as their own setting: {format_name_list(kept)}."
        )
    yield from _list_data_loss_notes(theirs, ours, request)
    if request.follow:
        yield from _list_replication_notes(theirs)


def _list_data_loss_notes(theirs: SourceFacts, ours: TargetFacts, request: ImportRequest) -> Iterator[str]:
    if theirs.is_replica:
        yield "The source is a read replica. The copy lacks whatever that has not replayed yet."
    if unlogged := [each for each in theirs.tables if not each.is_logged]:
        yield (
            f"Each failover or switchover empties the unlogged tables {format_name_list(unlogged)}. "
            "If you need their rows, run ALTER TABLE … SET LOGGED."
        )
    if ours.is_customised:
        yield (
            f"The copy replaces {request.database}, which has settings or grants of its own. Set them again afterwards."
        )


def _list_replication_notes(theirs: SourceFacts) -> Iterator[str]:
    late = {
        "have no usable primary key": [each for each in theirs.tables if not each.has_key],
        "are unlogged": [each for each in theirs.tables if not each.is_logged],
        "belong to another role": [each for each in theirs.tables if not each.is_owned],
        "have triggers for replicas": [each for each in theirs.tables if each.has_replica_trigger],
        "have checks that a subscription could fail": [each for each in theirs.tables if each.has_fragile_check],
    }
    for why, tables in late.items():
        if tables:
            megabytes = sum(each.size_bytes for each in tables) / 2**20
            yield (
                f"These tables {why}, so --finish copies them again while your application is "
                f"stopped ({megabytes:.0f} MiB): {format_name_list(tables)}."
            )
    if theirs.large_objects:
        yield "Large objects are not followed. --finish copies those that have changed."
    if theirs_own := [".".join(table) for each in theirs.extensions for table in each.tables]:
        yield (
            f"Later changes to these tables of extensions are lost: {format_name_list(theirs_own)}. "
            "--finish then exits with 3."
        )
    if not theirs.limits_slots:
        yield (
            "The source has no max_slot_wal_keep_size. If this cluster stops following, WAL fills "
            "the source's disk. Set that limit, or check `flightmode import --status` often."
        )
    yield "Run no migration on the source until you have finished: schema changes are not followed."
