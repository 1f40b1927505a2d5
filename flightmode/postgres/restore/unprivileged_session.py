"""Changes a database of the cluster in a session that is no superuser's.

The session logs in as a role that exists only meanwhile, and has no rights of its own.  A second
session, the superuser's, gives it those of one owner at a time.  A statement that needs a superuser
must be in the same transaction.  So the second session wraps exactly that statement in a temporary
function, and drops the function after the call.

One transaction can't change its session.  So a statement is refused if one owner's code could reach
another owner's rights or rows through that session.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import count
from pathlib import Path
from string.templatelib import Template
from typing import Any, Final

import psycopg
import structlog
from psycopg.pq import TransactionStatus

from flightmode.errors import PostgresError
from flightmode.postgres.restore import find_risky_type_owners, search_path_hijack_check
from flightmode.postgres.restore.choose_executing_role import (
    ALL_DATA,
    CodeExposure,
    OwnerRole,
    StatementRights,
    choose_roles,
)
from flightmode.postgres.restore.run_superuser_queries import open_superuser_session, relation_oid_sql
from flightmode.postgres.restore.user_code_privilege_guard import (
    RightsRefused,
    UserCode,
    check_exposure,
    check_schema_privileges,
    find_user_code,
    forbid_side_effects,
    list_lock_statements,
)
from flightmode.postgres.settings import RESTORER, PostgresConfig
from flightmode.postgres.sql.function_owners_query import RESOLVED
from flightmode.postgres.sql.row_transfer_session import EXACT_TEXT, DataSession
from flightmode.postgres.sql.templates import Statement, quote_literal, render_sql
from flightmode.postgres.sql.temporary_role import TemporaryRole

_log = structlog.get_logger("postgres.restore")

CHECK_AT_ONCE: Final = "SET CONSTRAINTS ALL IMMEDIATE"
"""Never send it with an owner's rights: it runs the triggers that another owner has deferred."""
_BLOCK_BYTES: Final = 1 << 20
_TRIGGERS_OFF: Final = f"ALTER ROLE {RESTORER} SET session_replication_role = replica"
"""The rows already hold what the triggers did."""
_RELATIONS: Final = """
SELECT oid::regclass::text, relowner::regrole::text, relnamespace::regnamespace::text,
  relrowsecurity, relforcerowsecurity, oid
FROM pg_class, (SELECT {} AS top) AS named
WHERE oid = top OR ({} AND oid IN (SELECT relid FROM pg_partition_tree(top)))
"""
_POLICIES: Final = "UPDATE pg_class SET relrowsecurity = {} WHERE oid = ANY (ARRAY{}::oid[])"
"""No other session sees this.  ALTER TABLE would block all readers."""
_WITH_EXPRESSIONS: Final = """
WITH named AS (SELECT unnest(ARRAY[{}]::oid[]) AS top), tree AS (
  TABLE named UNION SELECT relid::oid FROM named, pg_partition_tree(top)
  UNION SELECT relid::oid FROM named, pg_partition_ancestors(top)
)
SELECT indexrelid FROM pg_index JOIN tree ON indrelid = top
WHERE num_nonnulls(indexprs, indpred) > 0
UNION SELECT top FROM tree WHERE EXISTS (
  SELECT FROM pg_partitioned_table JOIN tree ON partrelid = top WHERE partexprs IS NOT NULL)
"""
_HIDDEN_FUNCTIONS: Final = """
SELECT 'EXECUTE ON FUNCTION ' || oid::regprocedure::text FROM pg_proc AS p
WHERE oid >= 16384 AND prokind = 'f' AND NOT has_function_privilege(oid, 'EXECUTE')
  AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (p.tableoid, p.oid, 'e'))
"""
_OWNED: Final = f"""
SELECT pg_describe_object(classid, objid, 0) FROM pg_shdepend, pg_identify_object(classid, objid, 0)
WHERE (refobjid, deptype) = ('{RESTORER}'::regrole, 'o') AND coalesce(schema, '') !~ '^pg_temp'
  AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
"""


def _build_role_query(role: str) -> Template:
    return t"""
SELECT oid::regrole::text, rolsuper FROM pg_roles, to_regrole({role}) AS wanted
WHERE oid = {RESOLVED.format("wanted"):raw}
"""


def _build_own_path_query(role: str) -> Template:
    """Finds whether the role has a `search_path` of its own, which the database's owner can't change."""
    return t"""
SELECT true FROM pg_db_role_setting, unnest(setconfig) AS one, pg_database AS d
WHERE datname = current_database() AND setdatabase IN (0, d.oid) AND setrole = {role}::regrole
  AND starts_with(one, 'search_path=') AND NOT pg_has_role(datdba, setrole, 'USAGE')
"""


def _build_other_owners_query(roles: tuple[str, ...]) -> Template:
    return t"""
SELECT true FROM pg_shdepend JOIN pg_roles AS r ON r.oid = refobjid
WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database()) AND deptype = 'o'
  AND NOT rolsuper AND r.oid <> ALL (ARRAY[{roles}]::regrole[]::oid[]) LIMIT 1
"""


class Restorer:
    """The two sessions.  Its methods raise psycopg.Error."""

    def __init__(self, role: TemporaryRole, session: DataSession, schema: str) -> None:
        self.session = session
        """Between two calls of `use_rights`, it may only read catalogs.  `run_in_transaction` may replace it."""
        self._role, self._superuser = role, role.superuser
        self._schema, self._calls = schema, count()
        self._roles, self._exposure, self._has_code = frozenset[str](), CodeExposure(), False
        self._owners = dict[str, OwnerRole | None]()
        self._usual = dict[tuple[StatementRights, frozenset[str]], frozenset[str]]()
        """The roles for rights to rows that need nothing else, by the owners of their code."""
        self._settings = dict[str | None, dict[str, str]]()

    async def find_role(self, name: str) -> OwnerRole | None:
        """Look up a role by its quoted name.  None if it was dropped."""
        if name not in self._owners:
            rows = await self._superuser.query(_build_role_query(name))
            self._owners[name] = OwnerRole(*rows[0]) if rows else None
        return self._owners[name]

    async def run_privileged(self, *statements: Statement, role: str | None = None) -> None:
        """Run statements as the superuser, or as `role`.  They must evaluate no user's code."""
        if not statements:
            return
        name = f"{self._schema}.call_{next(self._calls)}()"
        body = (
            f"BEGIN IF session_user <> '{RESTORER}' THEN RAISE insufficient_privilege; END IF; "
            + "".join(render_sql(t"EXECUTE {render_sql(statement)}; ") for statement in statements)
            + "END"
        )
        await self._superuser.query(
            render_sql(
                t"CREATE FUNCTION {name:raw} RETURNS void LANGUAGE plpgsql SECURITY DEFINER "
                t"SET search_path = pg_catalog, pg_temp AS {body}; "
            )
            + (f"ALTER FUNCTION {name} OWNER TO {role}; " if role else "")
            + f"GRANT EXECUTE ON FUNCTION {name} TO {RESTORER}"
        )
        try:
            await self.session.query(f"SELECT {name}")
        finally:
            await self._superuser.query(f"DROP FUNCTION {name}")

    @asynccontextmanager
    async def use_rights(self, rights: StatementRights, ours: Mapping[str, str]) -> AsyncIterator[DataSession]:
        """Run a block with these rights, as a transaction or a savepoint.

        It has the database's own settings, except for `ours`.  Also raises RightsRefused.
        """
        async with self.session.link.transaction():
            await self.run_privileged(*await list_lock_statements(self.session, rights))
            code = await self._find_possible_code(rights)
            give, take, owner = await self._prepare_grants(rights, code.owners)
            own = await self._read_owner_settings(owner)
            path = ours.get("search_path", own["search_path"])
            # A new index keeps its first expressions until the commit, and a lent path prevents
            # inlining.  So a load gets it too, or its indexes would not match their parents'.
            if rights.alters or rights.evaluates or (rights.changes and not rights.uses_temp):
                lend, take_back = code.search_path_statements(own["search_path"])
                give, take, path = give + lend, take + take_back, own["search_path"]
            if self._roles == ALL_DATA:
                await self._check_writable_schemas(rights, code, path)
            await self.run_privileged(*give)
            if "timezone" not in ours and (tables := (*rights.changes, *rights.alters)):
                await self._reload_index_expressions(tables)
            watched = self._exposure.code_owners if self._has_code else frozenset[str]()
            async with (
                forbid_side_effects(self.session, watched, rights.creates_in),
                self.session.use_settings({**own, **ours}),
            ):
                yield self.session
            await self.run_privileged(*take)
            await self._check_added_code(rights, code.owners)

    async def _find_possible_code(self, rights: StatementRights) -> UserCode:
        """Also count the roles that could add code to a type until the statement has run."""
        code = await find_user_code(self.session, rights)
        owners = await find_risky_type_owners.find_type_owners(self._superuser, code.types)
        if owners and self.session.database == find_risky_type_owners.INCOMPLETE:
            await self.run_privileged(find_risky_type_owners.LOCK_TYPES)
            is_frozen = not await find_risky_type_owners.has_uncommitted_changes(self._superuser)
            code = await find_user_code(self.session, rights)
            if is_frozen:
                return code
            owners = await find_risky_type_owners.find_type_owners(self._superuser, code.types)
        return replace(code, owners=code.owners | owners)

    async def _check_writable_schemas(self, rights: StatementRights, code: UserCode, path: str) -> None:
        """Refuse if a role could shadow a name meanwhile.  A dropped database is closed instead."""
        if not (refusal := await search_path_hijack_check.find_writable_schema(self.session, code.functions, path)):
            return
        if self.session.database != find_risky_type_owners.INCOMPLETE:
            raise RightsRefused(refusal)
        await search_path_hijack_check.limit_logins(self._superuser, closed=True)
        await self.run_privileged(search_path_hijack_check.LOCK_LIMIT)
        is_deserted = await search_path_hijack_check.has_no_ordinary_roles(self._superuser)
        if not is_deserted or (await find_user_code(self.session, rights)).owners - code.owners:
            raise RightsRefused("another role has used it while it was being filled. Try again")

    async def _check_added_code(self, rights: StatementRights, known: frozenset[str]) -> None:
        """Look again, because a name may have got a new meaning.  An owner alone gains nothing."""
        has_others = self._exposure.roles - self._roles or rights.reads or rights.references
        others = _build_other_owners_query((RESTORER, *self._roles))
        if (has_others and self._roles != ALL_DATA) or await self.session.query_value(others):
            # The code that our own definition has added need not have run.
            used = replace(rights, alters=()) if rights.creates_in else rights
            if added := (await find_user_code(self.session, used)).owners - known:
                await self._prepare_grants(rights, known | added)

    async def run_in_transaction(self, work: Callable[[], Awaitable[object]]) -> None:
        """Run work as a transaction or a savepoint.

        If it needs no earlier statement's transaction, it gets a new session in place of a refusal.
        """
        try:
            async with self.session.link.transaction():
                await work()
        except RightsRefused:
            if self.session.link.info.transaction_status != TransactionStatus.IDLE:
                raise
            await self.drop_all_rights()
            names = ("client_encoding", "synchronous_commit")
            kept = {name: await self.session.query_value(f"SHOW {name}") for name in names}
            await self.session.link.close()
            self.session, self._exposure = (await _recreate_role_and_log_in(self._role, self._schema), CodeExposure())
            await self.session.set_settings(kept)
            async with self.session.link.transaction():
                await work()

    async def query_with_rights(
        self, rights: StatementRights, *statements: str, ours: Mapping[str, str] = EXACT_TEXT
    ) -> list[tuple[Any, ...]]:
        """Run our own statements with these rights, and return the rows of the last one.

        The user's `search_path` could change their meaning.  They get it only if they fail without:
        even the planner looks into the functions of indexes and partition keys.
        """
        try:
            async with self.use_rights(rights, ours) as session:
                return await session.query(*statements)
        except psycopg.ProgrammingError as error:
            if not (self._has_code and (error.sqlstate or "").startswith("42")):
                raise
        if self._roles == ALL_DATA and (chooser := await self.find_role("pg_database_owner")):
            # That role sets the search_path, so it could choose what our statements call.
            await self._extend_exposure(CodeExposure(code_owners=frozenset({chooser.name})))
        others = {k: v for k, v in ours.items() if k not in ("search_path", "row_security")}
        async with self.use_rights(rights, others) as session:
            return await session.query(*statements)

    async def copy_from_file(self, target: str, file: Path) -> None:
        """Load a file into a table.  Call it inside of `use_rights`."""
        statement = self.session.encode(f"COPY {target} FROM STDIN")
        with await asyncio.to_thread(file.open, "rb") as rows:
            async with self.session.link.cursor().copy(statement) as copy:
                while block := await asyncio.to_thread(rows.read, _BLOCK_BYTES):
                    await copy.write(block)

    async def drop_all_rights(self) -> None:
        """Give up all rights before the commit.  Raises PostgresError if the role owns anything."""
        await self._set_role_memberships(frozenset())
        await self.session.query(CHECK_AT_ONCE, "CLOSE ALL")
        await self._check_owns_nothing()
        if self.session.database == find_risky_type_owners.INCOMPLETE:
            await search_path_hijack_check.limit_logins(self._superuser, closed=False)

    async def _check_owns_nothing(self) -> None:
        """A function or a view of this role would lend its next rights to the one who made it."""
        if owned := await self.session.query_value(_OWNED):
            raise PostgresError(f"{owned} would have no owner", changed_nothing=True)

    async def _reload_index_expressions(self, tables: Sequence[str]) -> None:
        """Make the session read the expressions of these tables' indexes and keys again.

        It keeps them with SQL functions inlined and constants computed, under the settings of the
        first statement that needed them.  That may have been one of ours.
        """
        query = _WITH_EXPRESSIONS.format(", ".join(map(relation_oid_sql, tables)))
        if found := await self.session.query_column(query):
            touch = f"UPDATE pg_class SET relname = relname WHERE oid = ANY (ARRAY{found}::oid[])"
            async with self.session.link.transaction(force_rollback=True):
                await self.run_privileged(touch)
            await self.session.query("DISCARD PLANS")

    async def _read_owner_settings(self, owner: str | None) -> dict[str, str]:
        """The database's owner counts.  If that is a superuser, the object's owner counts."""
        if owner not in self._settings:
            of_database = await self.find_role("pg_database_owner")
            name = owner and await self.session.query_value(t"SELECT (parse_ident({owner}))[1]")
            own = await self.session.read_role_settings(name)
            if owner and not (of_database and of_database.is_superuser):
                path, own = own["search_path"], await self.session.read_role_settings()
                if await self.session.query_value(_build_own_path_query(owner)):
                    own["search_path"] = path
            self._settings[owner] = own
        return self._settings[owner]

    async def _prepare_grants(
        self, rights: StatementRights, code_owners: frozenset[str]
    ) -> tuple[list[str], list[str], str | None]:
        """Become the owner.  Return what gives the other rights, what takes them, and the owner."""
        self._has_code = bool(code_owners) or rights.validates
        if (roles := self._usual.get((rights, code_owners))) is not None:
            await self._set_role_memberships(roles)
            return [], [], min(roles - ALL_DATA, default=None)
        altered = await self._query_relations(rights.alters, with_partitions=True)
        own = [*altered, *await self._query_relations(rights.changes)]
        other = await self._query_relations((*rights.reads, *rights.references))
        acting = await self._find_roles([rights.owner, *(each[1] for each in own)])
        if not own and any(not e.is_superuser for e in await self._find_roles([*code_owners])):
            # A superuser's new object needs no right to data.
            acting = [each for each in acting if not each.is_superuser]
        code_owners |= {each.name for each in acting if rights.validates}
        # Prefer the owner whose code runs: it gains nothing from its own rights.
        other.sort(key=lambda each: each[1] not in code_owners | self._exposure.code_owners)
        others = await self._find_roles([each[1] for each in other])
        roles = choose_roles(acting, others)
        if code_owners or rights.uses_temp:
            lent = {each.name for each in (*acting, *others * (roles == ALL_DATA))}
            lent |= (roles - ALL_DATA) | {each[1] for each in other if each[3]}
            tables = frozenset(each[0] for each in other if each[1] not in lent)
            await self._extend_exposure(CodeExposure(code_owners, frozenset(lent), tables))
        await self._set_role_memberships(roles)
        schemas = [each[2] for each in (*own, *other)]
        await check_schema_privileges(self.session, code_owners, {*schemas, *rights.schemas})
        lacking = await self._find_missing_privileges(rights, schemas)
        lacking += await self.session.query_column(_HIDDEN_FUNCTIONS) if roles == ALL_DATA else []
        give = [f"GRANT {each} TO {RESTORER}" for each in lacking]
        take = [f"REVOKE {each} FROM {RESTORER}" for each in lacking]
        for name, owner, *_ in altered:
            if OwnerRole(owner, True) in acting:
                give.insert(0, f"ALTER TABLE {name} OWNER TO {RESTORER}")
                take.insert(0, f"ALTER TABLE {name} OWNER TO {owner}")
        # Policies don't bind an owner, unless they are forced.
        if bound := [e[5] for e in (*own, *other) if e[3] and (e[4] or e[1] not in roles)]:
            give.append(_POLICIES.format(False, bound))
            take.append(_POLICIES.format(True, bound))
        if not give and rights.uses_temp and not rights.alters:
            self._usual[rights, code_owners] = roles
        return give, take, min(roles - ALL_DATA, default=None)

    async def _extend_exposure(self, more: CodeExposure) -> None:
        if (exposure := self._exposure | more) != self._exposure:
            await check_exposure(self.session, exposure)
            self._exposure = exposure

    async def _find_roles(self, names: Sequence[str | None]) -> list[OwnerRole]:
        return [found for each in names if each and (found := await self.find_role(each))]

    async def _query_relations(self, names: Sequence[str], *, with_partitions: bool = False) -> list[tuple[Any, ...]]:
        queries = [_RELATIONS.format(relation_oid_sql(each), with_partitions) for each in names]
        return await self.session.query(" UNION ".join(queries)) if queries else []

    async def _find_missing_privileges(self, rights: StatementRights, schemas: Sequence[str]) -> list[str]:
        """An owner may lack privileges that a superuser had when it created the object."""
        wanted = [
            *(("USAGE", "SCHEMA", each) for each in {*schemas, *rights.schemas}),
            *(("CREATE", "SCHEMA", each) for each in (rights.creates_in,) if each),
            *(("CREATE", "TABLESPACE", each) for each in (rights.tablespace,) if each),
            *(("SELECT", "TABLE", each) for each in (*rights.reads, *rights.changes)),
            *((what, "TABLE", each) for each in rights.changes for what in ("INSERT", "DELETE")),
            *(("REFERENCES", "TABLE", each) for each in set(rights.references) - {*rights.alters}),
        ]
        queries = []
        for what, kind, name in wanted:
            found = {
                "TABLE": relation_oid_sql(name),
                "SCHEMA": render_sql(t"to_regnamespace({name})::oid"),
                "TABLESPACE": render_sql(t"(parse_ident({name}))[1]"),
            }[kind]
            grant = quote_literal(f"{what} ON {kind} {name}")
            queries.append(f"SELECT {grant} WHERE NOT has_{kind}_privilege({found}, '{what}')")
        return await self.session.query_column(" UNION ".join(queries)) if queries else []

    async def _set_role_memberships(self, roles: frozenset[str]) -> None:
        """The other session commits this, so the restore's own transaction changes no role."""
        changes = [
            *(f"REVOKE {each} FROM {RESTORER}" for each in self._roles - roles),
            *(f"GRANT {each} TO {RESTORER}" for each in roles - self._roles),
        ]
        if roles - self._roles:
            await self._check_owns_nothing()
        if changes:
            await self._superuser.query("; ".join(changes))
            self._roles = roles
            # An open transaction notices changed catalogs when it takes a new lock.
            async with self.session.link.transaction(force_rollback=True):
                await self.session.query("SELECT FROM pg_seclabel LIMIT 0")


@asynccontextmanager
async def open_restorer(config: PostgresConfig, database: str) -> AsyncIterator[Restorer]:
    """Log in.  Leaving rolls back an open transaction.  Raises PostgresError and psycopg.Error.

    A server has one restorer at a time.  The lock of the restored copy ensures that.
    """
    async with open_superuser_session(config, database) as superuser:
        # Writers may wait for us meanwhile, and none of this has to survive a crash.
        await superuser.set_settings({"synchronous_commit": "off"})
        await superuser.query("CREATE TEMP TABLE opens_the_schema ()")
        schema = await superuser.query_value("SELECT pg_my_temp_schema()::regnamespace::text")
        role = TemporaryRole(config, RESTORER, superuser)
        try:
            restorer = Restorer(role, await _recreate_role_and_log_in(role, schema), schema)
            try:
                yield restorer
            finally:
                await restorer.session.link.close()
        finally:
            try:
                await role.drop()
            except (psycopg.Error, PostgresError) as error:
                # The work may be committed, so this must not look like its failure.
                _log.warning("the next restore drops this role", role=RESTORER, why=str(error))


async def _recreate_role_and_log_in(role: TemporaryRole, schema: str) -> DataSession:
    """Create the role afresh, because code may have changed its settings."""
    await role.create()
    await role.superuser.query(
        f"GRANT USAGE ON SCHEMA {schema} TO {RESTORER}",
        _TRIGGERS_OFF,
        *[f"ALTER ROLE {RESTORER} SET event_triggers = off"] * (role.config.pg_major >= 17),
    )
    session = await role.log_in()
    await role.superuser.query(f"ALTER ROLE {RESTORER} NOLOGIN")
    return session
