"""Runs generated databases through `import`, `import --follow`, `export` and the major upgrade."""

import asyncio
import re
import subprocess
from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, patch

import tomlkit

from bench.databases.schema_comparison import FAILED, Leeway, compare_answers
from bench.databases.schema_grammar import Case
from bench.databases.schema_servers import Servers
from bench.databases.schema_values import NEW_OWNER
from bench.databases.schema_verdict import Grade, Trial, Verdict
from bench.harness.postgres_servers import HOST
from flightmode.config.rules.database_owner_rules import password_file_name
from flightmode.errors import FlightmodeError, NotFollowing, UpgradeBlocked, UpgradeFailed
from flightmode.model.monitoring.status import Status
from flightmode.operations import database_url_and_shell
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.local.progress_events import Caution, News, ignore_progress
from flightmode.parts.exports.export import export_database
from flightmode.parts.imports.operations.dispatch_import_request import perform_request
from flightmode.parts.imports.postgres.fact_types import ImportRequest
from flightmode.pki import write_private
from tests.integration import major_steps
from tests.integration.import_bed import over_ssh

NEWEST = 18
_MOVED = Leeway(owner=True)
_TARGET = "shop"
_RELATIONS = "SELECT relname FROM pg_class WHERE oid >= 16384"


async def try_imports(servers: Servers, cases: Sequence[Case]) -> AsyncIterator[Verdict]:
    for each in cases:
        yield await _try_import(servers, each, Trial("import", each.seed), follow=False)


async def try_follows(servers: Servers, cases: Sequence[Case]) -> AsyncIterator[Verdict]:
    for each in cases:
        yield await _try_import(servers, each, Trial("follow", each.seed), follow=True)


def _build_source(servers: Servers, case: Case) -> str:
    """Return the source's URL.  The reader is no superuser."""
    plain, reader = servers.plain, case.owner
    plain.build(case, "source")
    if "forced_row_security" in case.traits:
        reader = f"reader{case.seed}"
        plain.create_role(reader, f"BYPASSRLS IN ROLE {case.owner}")
        servers.ours.create_role(case.owner)
    plain.administer(f"ALTER ROLE {reader} REPLICATION")
    return f"postgres://{reader}@{HOST}:{plain.port}/source?sslmode=disable"


async def _try_import(servers: Servers, case: Case, trial: Trial, *, follow: bool) -> Verdict:
    ours, plain = servers.ours, servers.plain
    request = ImportRequest("plan", _TARGET, NEW_OWNER, _build_source(servers, case), follow, jobs=1)
    ours.administer(f"CREATE DATABASE {_TARGET} OWNER {NEW_OWNER} STRATEGY file_copy")
    has_migrated = False

    async def ask(action: Any) -> dict[str, Any]:
        return await perform_request(servers.node.config, replace(request, action=action), ignore_progress)

    try:
        if obstacles := (await ask("plan"))["obstacles"]:
            return trial.judge_refusal(" ".join(obstacles))
        await ask("import")
        if follow:
            plain.execute("source", case.owner, *case.writes, case.migration)
            has_migrated = bool(case.migration)
            await ask("finish")
        original = plain.record(case, "source") if follow else plain.record_original(case)
        found = ours.record(case, _TARGET, NEW_OWNER)
        return trial.judge_success(compare_answers(original, found, _MOVED))
    except FlightmodeError as error:
        is_empty = not ours.execute(_TARGET, "postgres", _RELATIONS)
        await ask("abort")
        if has_migrated and is_empty and isinstance(error, NotFollowing):
            return trial.judge_refusal(error.message)
        return trial.judge_failure(error.message)
    finally:
        ours.drop(_TARGET)
        plain.drop("source")


def _write_toml(servers: Servers) -> Path:
    node, path = servers.node.config, servers.machine.base / "flightmode.toml"
    places = {"data_dir": node.data_dir, "socket_dir": node.socket_dir, "bin_dir": node.bin_dir}
    toml = {
        "cluster": {"name": "test", "postgres_major": node.pg_major},
        "nodes": {
            "ams": {"kind": "database", "host": HOST, "postgres_port": node.port},
            "fra": {"kind": "database", "host": "127.0.0.2"},
            "wit": {"kind": "witness", "host": "127.0.0.3"},
        },
        "paths": {"state_dir": str(node.log.parent)},
        "postgres": {"tls": False, **{name: str(each) for name, each in places.items()}},
    }
    path.write_text(tomlkit.dumps(toml))
    return path


async def try_exports(servers: Servers, cases: Sequence[Case]) -> AsyncIterator[Verdict]:
    toml, dump = _write_toml(servers), servers.machine.base / "export.sql"
    with patch.object(database_url_and_shell, "fetch_status", AsyncMock(return_value=Status(writes="ams"))):
        async with over_ssh(toml):
            for case in cases:
                trial = Trial("export", case.seed)
                servers.ours.build(case, _TARGET)
                # The export logs in as the owner of a materialized view.
                write_private(toml.with_name("secrets") / password_file_name(case.owner), "trusted")
                told = list[News]()
                try:
                    await export_database(load_cluster_dir(toml), _TARGET, dump, told.append, overwrite=True)
                    # The export says so if the loading role needs the owner's name.
                    is_bound = any(isinstance(x, Caution) and case.owner in x.text for x in told)
                    role = NEW_OWNER if case.seed % 2 and not is_bound else case.owner
                    yield await asyncio.to_thread(_load_export, servers, case, role, dump)
                except FlightmodeError as error:
                    yield trial.judge_failure(error.message)
                servers.ours.drop(_TARGET)


def _load_export(servers: Servers, case: Case, role: str, dump: Path) -> Verdict:
    """Load it as a role that is no superuser.  If the file rightly refuses it, take the owner."""
    plain, trial = servers.plain, Trial("export", case.seed)
    original = plain.record_original(case)
    # The provider owns the extensions in `public`, and has stored what only a superuser may.
    provided = case.extensions if case.extension_schema == "public" else {}
    stored = {
        name: f"ALTER DATABASE {{database}} SET {text.partition(' SET ')[2]}"
        for name, text in case.settings.items()
        if name.startswith("shop.")
    }
    empty = replace(case, extension_schema="public", extensions=provided, settings=stored)
    plain.create_empty(empty, "loaded", role)
    plain.administer(f"ALTER ROLE {role} RESET ALL")
    psql = (str(plain.bin_dir / "psql"), "-Xq", "-vON_ERROR_STOP=1", f"-f{dump}")
    before = plain.execute("loaded", "postgres", _RELATIONS)
    argv = (*psql, plain.conninfo("loaded", role))
    try:
        done = subprocess.run(argv, capture_output=True, encoding="utf-8", check=False)
        is_stale = any(
            kind == "materialized view" and rows != original["REFRESH", name] and FAILED not in "".join(rows)
            for (kind, name), rows in original.items()
        )
        # A function's own search_path with "$user" leads the new owner to another schema.
        is_pinned = any("SET search_path FROM CURRENT" in each for each in case.statements)
        is_misled = is_pinned and "schema_of_new_owner" in case.traits and role == NEW_OWNER
        if is_misled and done.returncode and '"$user" would mean the schema app' in done.stderr:
            if plain.execute("loaded", "postgres", _RELATIONS) != before:
                return trial.judge_failure("the load has refused the role, but changed something")
            plain.drop("loaded")
            return _load_export(servers, case, case.owner, dump)
        is_named = is_stale and "may be out of date" in done.stderr
        if done.returncode and not is_named:
            return trial.judge_failure(f"the file does not load: {done.stderr.strip()}")
        if is_stale and not done.returncode:
            return trial.judge_failure("a materialized view has other rows, and the load is silent")
        differences = compare_answers(original, plain.record(case, "loaded", role), _MOVED)
        if is_named and not differences:
            return trial.judge_part([done.stderr.strip()], differences)
        return trial.judge_success(differences)
    finally:
        plain.drop("loaded")


async def try_upgrades(servers: Servers, cases: Sequence[Case]) -> AsyncIterator[Verdict]:
    """Upgrade all cases at once.  The node then runs the newest version, so this comes last."""
    node, ours = servers.node, servers.ours
    left = {f"case_{each.seed}_": each for each in cases}
    for name, case in left.items():
        ours.build(case, name)
    try:
        async for said in _list_obstacles(servers):
            if not (blamed := [name for name in left if any(name in each for each in said)]):
                raise UpgradeBlocked(f"no database is to blame: {said}")
            for name in blamed:
                why = " ".join(each for each in said if name in each)
                yield Trial("upgrade", left.pop(name).seed).judge_refusal(why)
                ours.drop(name)
        warnings = await _upgrade(servers)
    except FlightmodeError as error:
        for case in left.values():
            yield Trial("upgrade", case.seed).judge_failure(f"in its batch: {error.message}")
        return
    ours.bin_dir = node.config.bin_dir
    judge = replace(servers.plain, bin_dir=ours.bin_dir, _originals={})
    for name, case in left.items():
        original, found = judge.record_original(case), ours.record(case, name)
        verdict = Trial("upgrade", case.seed).judge_success(compare_answers(original, found, Leeway(version=True)))
        told = [f"it warned: {each}" for each in warnings if name in each]
        if told and verdict.grade is Grade.EQUAL:
            verdict = Trial("upgrade", case.seed).judge_failure("a step failed after the switch")
        yield replace(verdict, details=(*verdict.details, *told))


async def _list_obstacles(servers: Servers) -> AsyncIterator[Sequence[str]]:
    """Yield what the checks and then the rehearsal refuse, until both pass."""
    while obstacles := await major_steps.of(servers.node).find_obstacles(NEWEST):
        yield [each.problem for each in obstacles]
    while True:
        try:
            await major_steps.rehearse(servers.node, NEWEST, [])
        except UpgradeBlocked as refusal:
            yield refusal.message.splitlines()
        except UpgradeFailed as failure:
            # Only the copy has failed.  pg_upgrade names the first database by its OID.
            names = servers.ours.administer("SELECT oid, datname FROM pg_database")
            first = re.findall(r"dump_(\d+)\.log", failure.message)[:1]
            blamed = " ".join(name for oid, name in names if str(oid) in first)
            yield [f"{blamed}: {failure.message}"]
        else:
            return


async def _upgrade(servers: Servers) -> Sequence[str]:
    """Take the primary's steps, and return the warnings."""
    node = servers.node
    await major_steps.of(node).prepare(NEWEST)
    await major_steps.of(node).record_logical_slots()
    await node.stop()
    await major_steps.of(node).upgrade()
    await major_steps.start_closed(node, NEWEST)
    await node.server.admit_clients()
    await major_steps.of(node).finish()
    return (await major_steps.of(node).read_progress()).warnings
