"""Generates a database from a seed: settings, schema, rows, and what later happens to it.  Pure.

Each optional piece is a trait with a name.  It has random numbers of its own, so a case stays the
same when other traits are left out.
"""

import random
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field

from bench.databases.schema_values import LOCALES, NEW_OWNER, ODD_NAMES, SETTINGS, TYPES, ColumnType, Expression

DROP_DATABASE = "DROP DATABASE"
_SAFE_PATH_SINCE = 17
"""From this version on, indexes and materialized views are built without the user's path."""
_SCOPES = (
    "DATABASE {database}",
    "DATABASE {database}",
    "ROLE {owner}",
    "ROLE {owner} IN DATABASE {database}",
)
_IDS = (1, 2, 3, 4, 5, 6)


@dataclass
class Case:
    """One database.  The superuser runs `settings` and creates `extensions`, the owner the rest."""

    seed: int
    owner: str
    locale: str = "LOCALE 'C.UTF-8'"
    traits: dict[str, None] = field(default_factory=dict)
    settings: dict[str, str] = field(default_factory=dict)
    """For each setting its statement, with the fields `{database}` and `{owner}`."""
    extension_schema: str = "public"
    extensions: dict[str, None] = field(default_factory=dict)
    statements: list[str] = field(default_factory=list)
    questions: list[str] = field(default_factory=list)
    """Queries as the application writes them.  Each returns one column."""
    writes: list[str] = field(default_factory=list)
    """What the application does while an import follows."""
    migration: str = ""
    """DDL that runs while an import follows."""
    mistake: str = ""
    """The transaction for `undo`, or `DROP_DATABASE`."""
    later: list[str] = field(default_factory=list)
    """Writes after the mistake, which an undo must keep."""
    lost_table: str = ""
    loss: str = ""
    """Drops `lost_table`, for `restore --table`."""


def quote(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _literal(text: str) -> str:
    return f"$text${text}$text$"


@dataclass
class _Table:
    name: str
    schema: str
    columns: list[str] = field(default_factory=list)
    values: dict[str, Sequence[str]] = field(default_factory=dict)
    """For each column that is written, the values that its rows take in turn."""
    afterwards: list[str] = field(default_factory=list)
    mistakes: list[str] = field(default_factory=list)
    migrations: list[str] = field(default_factory=list)
    has_key: bool = True
    is_referable: bool = True
    drop: str = ""

    @property
    def sql(self) -> str:
        return f"{quote(self.schema)}.{quote(self.name)}"

    def name_own(self, suffix: str) -> str:
        return quote(f"{self.name}_{suffix}")

    def name_sibling(self, suffix: str) -> str:
        return f"{quote(self.schema)}.{self.name_own(suffix)}"

    def insert(self, ids: Sequence[int], into: str = "") -> str:
        rows = (", ".join((str(at), f"{at}0", *(each[at % len(each)] for each in self.values.values()))) for at in ids)
        columns = ", ".join(("id", "amount", *self.values))
        values = ", ".join(f"({each})" for each in rows)
        return f"INSERT INTO {into or self.sql} ({columns}) OVERRIDING SYSTEM VALUE VALUES {values}"


def generate_case(seed: int, major: int, only: Collection[str] | None = None) -> Case:
    """Generate a case that PostgreSQL `major` accepts.  `only` limits its traits."""
    return _Generator(seed, major, only).generate()


class _Generator:
    def __init__(self, seed: int, major: int, only: Collection[str] | None) -> None:
        self.case = Case(seed, f"web{seed}")
        self.major, self.only = major, only
        self.place = ""
        """The table or column at work.  It is a part of each random number's seed."""
        self.lib = "public"
        self.tables = list[_Table]()

    def pick[T](self, what: str, choices: Sequence[T]) -> T:
        return random.Random(f"{self.case.seed} {self.place} {what}").choice(choices)

    def has(self, trait: str, percent: int) -> bool:
        if self.pick(f"has {trait}", range(100)) >= percent:
            return False
        if self.only is not None and trait not in self.only:
            return False
        self.case.traits[trait] = None
        return True

    def add_once(self, statement: str) -> None:
        if statement and statement not in self.case.statements:
            self.case.statements.append(statement)

    def add_setting(self, name: str, value: str = "") -> None:
        dice = random.Random(f"{self.case.seed} {name}")
        scope, value = dice.choice(_SCOPES), value or dice.choice(SETTINGS[name])
        self.case.settings[name] = f"ALTER {scope} SET {name} = {value}"
        if name.startswith("pg_trgm."):
            self.case.extensions["pg_trgm"] = None

    def generate(self) -> Case:
        case = self.case
        if self.has("locale", 55):
            case.locale = self.pick("locale", LOCALES)
        for name in SETTINGS:
            if self.has(name, 8):
                self.add_setting(name)
        home = self._add_schemas()
        for at, name in enumerate(("orders", "items", "events")):
            self.place = name
            if at == 0 or self.has(name, 100 - 35 * at):
                odd = self.has("odd_names", 25)
                self._add_table(f"{self.pick('name', ODD_NAMES)}{at or ''}" if odd else name, home)
        self.place = ""
        if self.has("schema_of_new_owner", 12):
            first = self.tables[0]
            self.add_once(f"CREATE SCHEMA {NEW_OWNER}")
            view = f"{NEW_OWNER}.{quote(first.name)}"
            self.add_once(f"CREATE VIEW {view} AS SELECT id FROM {first.sql} WHERE id = 1")
        self._add_events()
        return case

    def _add_schemas(self) -> str:
        """Choose where tables, functions and extensions are.  Return the tables' schema."""
        case, home = self.case, "public"
        if self.has("schema_of_owner", 12):
            home = case.owner
        elif self.has("search_path", 40):
            home = self.pick("home", ("shop", "public", 'Sa\'les "2"'))
            self.lib = self.pick("lib", ("lib", "public"))
            case.extension_schema = self.pick("extensions", ("ext", "public"))
            path = dict.fromkeys(("$user", home, "public", self.lib, case.extension_schema))
            self.add_setting("search_path", ", ".join(map(quote, path)))
        for each in sorted({home, self.lib} - {"public"}):
            self.add_once(f"CREATE SCHEMA {quote(each)}")
        return home

    def _add_table(self, name: str, schema: str) -> None:
        table, place = _Table(name, schema), self.place
        table.drop = f"DROP TABLE {table.sql} CASCADE"
        table.has_key = table.is_referable = not self.has("keyless", 20)
        self._add_id(table)
        self._add_amount(table)
        for at in range(self.pick("columns", (1, 2, 3))):
            self.place = f"{place} {at}"
            kind = self.pick("type", TYPES)
            if self.has(kind.name, 100):
                self._add_column(table, kind, f"{kind.name}{at}")
        self.place = place
        self._add_reference(table)
        self._add_large_objects(table)
        self._create(table)
        self.case.statements += table.afterwards
        self._add_counter(table)
        self._add_view(table)
        self._add_row_security(table)
        if self.has("comments", 30):
            text = _literal("it's\n-- Name: a; Type: TABLE; Schema: b; Owner: c\n\\. ä")
            self.add_once(f"COMMENT ON TABLE {table.sql} IS {text}")
            self.add_once(f"COMMENT ON COLUMN {table.sql}.id IS 'the key'")
        if self.has("grants", 15):
            self.add_once(f"GRANT SELECT, UPDATE (amount) ON {table.sql} TO PUBLIC")
        self.case.questions.append(f"SELECT count(*) FROM {quote(name)}")
        self.tables.append(table)

    def _add_id(self, table: _Table) -> None:
        sequence, column = table.name_sibling("id_seq"), "id int NOT NULL"
        if self.has("loose_sequence", 25):
            self.add_once(f"CREATE SEQUENCE {sequence} INCREMENT {self.pick('step', (1, 5))}")
            column += f" DEFAULT nextval({_literal(sequence)})"
        elif self.has("identity", 35):
            column += f" GENERATED {self.pick('identity', ('ALWAYS', 'BY DEFAULT'))} AS IDENTITY"
        elif self.has("serial", 70):
            column = "id serial"
        else:
            sequence = ""
        table.columns.append(column + (" PRIMARY KEY" if table.has_key else ""))
        if sequence:
            is_called = self.pick("is_called", ("true", "true", "false"))
            table.afterwards.append(f"SELECT setval({_literal(sequence)}, 40, {is_called})")
            self.case.writes.append(f"SELECT nextval({_literal(sequence)})")
            table.migrations.append(f"ALTER SEQUENCE {sequence} INCREMENT 7")
            table.mistakes += [
                f"DELETE FROM {table.sql}; ALTER SEQUENCE {sequence} RESTART",
                f"TRUNCATE {table.sql} RESTART IDENTITY CASCADE",
            ]

    def _add_amount(self, table: _Table) -> None:
        """The row with the id 1 has the amount 10, which a NOT VALID constraint forbids."""
        kind = "int"
        if self.has("not_valid_check", 12):
            table.afterwards.append(f"ALTER TABLE {table.sql} ADD CHECK (amount > 10) NOT VALID")
        elif self.has("not_valid_domain", 4):
            kind = table.name_sibling("amount")
            self.add_once(f"CREATE DOMAIN {kind} AS int")
            table.afterwards.append(f"ALTER DOMAIN {kind} ADD CHECK (VALUE > 10) NOT VALID")
        table.columns.append(f"amount {kind}")

    def _add_column(self, table: _Table, kind: ColumnType, column: str) -> None:
        self.add_once(kind.needs.format(lib=self.lib))
        self.case.extensions |= dict.fromkeys(filter(None, [kind.extension]))
        declared = kind.sql.format(lib=self.lib)
        base = declared.partition(" COLLATE")[0]
        values = [f"({each})::{declared}" for each in (*kind.values, "NULL")]
        random.Random(f"{self.case.seed} {self.place}").shuffle(values)
        table.values[column] = values
        table.columns.append(f"{column} {declared}")
        table.mistakes.append(f"UPDATE {table.sql} SET {column} = NULL WHERE amount > 10")
        if kind.indexes and self.has("index", 55):
            method = self.pick("method", kind.indexes).format(column)
            self.case.extensions |= dict.fromkeys(["pg_trgm"] if "trgm" in method else [])
            table.afterwards.append(f"CREATE INDEX ON {table.sql} USING {method}")
        if base == "text" and kind.expressions and self.has("stored_tsvector", 15):
            vector = f"to_tsvector('english', {column})"
            table.columns.append(f"{column}_found tsvector GENERATED ALWAYS AS ({vector}) STORED")
            matches = f"{column}_found @@ plainto_tsquery('english', {column})"
            self.case.questions.append(f"SELECT id FROM {table.sql} WHERE {matches}")
        if kind.expressions and self.has("function", 80):
            self._use_function(table, column, base, self.pick("expression", kind.expressions))

    def _use_function(self, table: _Table, column: str, base: str, expression: Expression) -> None:
        """Put a user's function where PostgreSQL stores or checks its result."""
        self.add_once(expression.needs.format(lib=self.lib))
        self.case.extensions |= dict.fromkeys(filter(None, [expression.extension]))
        if expression.setting and self.has(expression.setting, 85):
            self.add_setting(expression.setting)
        function = f"{self.lib}.{table.name_own(f'{column}_{expression.name}')}"
        call, values = f"{function}({column})", table.values[column]
        is_built = False
        if self.has("generated", 40):
            table.columns.append(f"{column}_made text GENERATED ALWAYS AS ({call}) STORED")
            table.afterwards.append(f"CREATE INDEX ON {table.sql} ({column}_made)")
        if self.has("function_index", 35):
            is_built, where = True, self.pick("partial", ("", f" WHERE {call} > '2026'"))
            table.afterwards.append(f"CREATE INDEX ON {table.sql} ({call}){where}")
        if self.has("materialized_view", 35):
            is_built, view = True, table.name_sibling(f"{column}_sums")
            query = f"SELECT {call} AS label, sum(amount) FROM {table.sql} GROUP BY 1"
            table.afterwards.append(f"CREATE MATERIALIZED VIEW {view} AS {query}")
            table.afterwards.append(f"CREATE UNIQUE INDEX ON {view} (label)")
        must_pin = is_built and expression.needs_path and self.major >= _SAFE_PATH_SINCE
        pin = " SET search_path FROM CURRENT" if must_pin or self.has("pinned_path", 10) else ""
        body = self.pick("language", ("sql AS $$ SELECT {} $$", "plpgsql AS $$BEGIN RETURN {}; END$$"))
        head = f"CREATE FUNCTION {function}(x {base}) RETURNS text IMMUTABLE{pin} LANGUAGE "
        self.add_once(head + body.format(expression.body))
        if self.has("check", 25):
            table.columns.append(f"{column}_seen text CHECK ({column}_seen = {call})")
            table.values[f"{column}_seen"] = [f"{function}({each})" for each in values]
            table.mistakes[-1] = table.mistakes[-1].replace(" SET ", f" SET {column}_seen = NULL, ")
        if self.has("domain", 15):
            domain = table.name_sibling(f"{column}_domain")
            self.add_once(f"CREATE DOMAIN {domain} AS {base} CHECK ({function}(VALUE) <> 'never')")
            table.columns.append(f"{column}_checked {domain}")
            table.values[f"{column}_checked"] = values
        table.migrations.append(f"ALTER FUNCTION {function} SET TimeZone = 'Asia/Tokyo'")
        self.case.questions.append(f"SELECT {call} FROM {table.sql}")

    def _add_reference(self, table: _Table) -> None:
        parents = [each for each in self.tables if each.is_referable]
        if not parents or not self.has("foreign_key", 60):
            return
        is_broken = self.has("not_valid_key", 30)
        table.columns.append("parent int")
        # The rows that are inserted later take the NULL, so they fit with or without the mistake.
        table.values["parent"] = ("NULL", "77" if is_broken else "1", "3", "3", "4", "5", "6")
        action = self.pick("action", ("CASCADE", "SET NULL"))
        key = f"FOREIGN KEY (parent) REFERENCES {parents[0].sql} ON DELETE {action}"
        table.afterwards.append(f"ALTER TABLE {table.sql} ADD {key}{' NOT VALID' * is_broken}")

    def _add_large_objects(self, table: _Table) -> None:
        if not self.has("large_objects", 15):
            return
        first, second = (900_000 + 10 * len(self.tables) + at for at in (1, 2))
        for oid in (first, second):
            self.add_once(f"SELECT lo_from_bytea({oid}, convert_to(repeat('ä{oid}', 500), 'UTF8'))")
        table.columns.append("file oid")
        table.values["file"] = ("NULL", str(first), str(second))
        self.case.writes.append(f"SELECT lo_put({first}, 3, 'changed')")
        if self.pick("unlinked", (True, True, False)):
            table.drop += f"; SELECT lo_unlink({first}), lo_unlink({second})"

    def _create(self, table: _Table) -> None:
        """Create the table and its rows: alone, with partitions, or with a child."""
        create = f"CREATE TABLE {table.sql} ({', '.join(table.columns)})"
        low, rest = table.name_sibling("low"), table.name_sibling("rest")
        has_broken_key = any("FOREIGN" in x and "NOT VALID" in x for x in table.afterwards)
        rows = [table.insert(_IDS if table.has_key else (*_IDS, 3, 3, 4, 7, 7))]
        if not has_broken_key and self.has("partitions", 22):
            self.add_once(f"{create} PARTITION BY RANGE (id)")
            self.add_once(f"CREATE TABLE {low} PARTITION OF {table.sql} FOR VALUES FROM (0) TO (4)")
            self.add_once(f"CREATE TABLE {rest} PARTITION OF {table.sql} DEFAULT")
            detach = f"ALTER TABLE {table.sql} DETACH PARTITION {low}"
            table.is_referable = False
            table.mistakes += [f"DROP TABLE {low}", f"TRUNCATE {low}", detach]
            table.mistakes += [f"{detach}; DROP TABLE {each}" for each in (low, rest)]
            table.mistakes += [f"{detach}; DELETE FROM {low}", f"{detach}; {table.drop}"]
        elif self.has("inheritance", 12):
            self.add_once(create)
            self.add_once(f"CREATE TABLE {rest} (extra int DEFAULT 7) INHERITS ({table.sql})")
            rows.append(table.insert((3, 4), rest))
            table.mistakes.append(f"DROP TABLE {rest}")
        else:
            self.add_once(create)
        self.case.statements += rows

    def _add_counter(self, table: _Table) -> None:
        if not self.has("counter", 20):
            return
        counter, function = table.name_sibling("count"), table.name_sibling("counted")
        step = "CASE TG_OP WHEN 'INSERT' THEN 1 ELSE -1 END"
        self.case.statements += [
            f"CREATE TABLE {counter} (id int PRIMARY KEY, n bigint)",
            f"INSERT INTO {counter} SELECT 1, count(*) FROM {table.sql}",
            f"CREATE FUNCTION {function}() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN "
            f"UPDATE {table.name_own('count')} SET n = n + {step}; RETURN NULL; END$$",
            f"CREATE TRIGGER counted AFTER INSERT OR DELETE ON {table.sql} FOR EACH ROW EXECUTE FUNCTION {function}()",
        ]
        table.migrations.append(f"ALTER TABLE {table.sql} DISABLE TRIGGER counted")

    def _add_view(self, table: _Table) -> None:
        if not self.has("view", 40):
            return
        view = table.name_sibling("large")
        self.add_once(f"CREATE VIEW {view} AS SELECT id, amount FROM {table.sql} WHERE amount > 30")
        table.migrations += [
            f"ALTER VIEW {view} SET (security_invoker)",
            f"ALTER VIEW {view} SET (check_option = local)",
            f"ALTER VIEW {view} ALTER amount SET DEFAULT 99",
        ]
        if self.has("function_reads_table", 30):
            function, total = table.name_sibling("total"), table.name_sibling("totals")
            pin = " SET search_path FROM CURRENT" * (self.major >= _SAFE_PATH_SINCE)
            self.add_once(
                f"CREATE FUNCTION {function}() RETURNS bigint STABLE{pin} LANGUAGE sql "
                f"AS $$ SELECT sum(amount) FROM {quote(table.name)} $$"
            )
            self.add_once(f"CREATE MATERIALIZED VIEW {total} AS SELECT {function}() AS total")

    def _add_row_security(self, table: _Table) -> None:
        if not self.has("forced_row_security", 8):
            return
        owner = self.case.owner
        rule = self.pick(
            "policy",
            (f"TO {owner} USING (id <> 2)", "USING (id <> 2)", f"USING (current_user = '{owner}')"),
        )
        self.add_once(f"CREATE POLICY mine ON {table.sql} {rule}")
        self.add_once(f"ALTER TABLE {table.sql} ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
        table.migrations.append(f"ALTER POLICY mine ON {table.sql} USING (id <> 5)")

    def _add_events(self) -> None:
        """Choose what happens to the database, for each command."""
        case = self.case
        for each in self.tables:
            case.writes += [
                each.insert((14, 21)),
                f"UPDATE {each.sql} SET amount = amount + 1 WHERE id IN (3, 14)",
                f"DELETE FROM {each.sql} WHERE id = 6",
            ]
        table = self.pick("victim", self.tables)
        case.lost_table, case.loss = table.sql, table.drop
        if self.has("migration", 30):
            case.migration = self.pick("migration", _list_migrations(table))
        case.mistake = self.pick("mistake", _list_mistakes(table))
        if self.has("dropped_database", 12):
            case.mistake = DROP_DATABASE
        elif "DROP" not in case.mistake and self.has("later_writes", 50):
            # Without a key, the new row equals two of the old ones.
            case.later = [table.insert((14,) if table.has_key else (7,))]


def _list_migrations(table: _Table) -> list[str]:
    return [
        *table.migrations * 2,
        f"ALTER TABLE {table.sql} ADD added int DEFAULT 5",
        f"ALTER TABLE {table.sql} ALTER amount SET DEFAULT 55",
        f"ALTER TABLE {table.sql} ALTER amount SET STATISTICS 500",
        f"COMMENT ON TABLE {table.sql} IS 'changed'",
        f"CREATE RULE kept AS ON DELETE TO {table.sql} DO INSTEAD NOTHING",
        f"CREATE STATISTICS {table.name_sibling('pairs')} ON id, amount FROM {table.sql}",
        "CREATE TEXT SEARCH CONFIGURATION public.own (COPY = german)",
    ]


def _list_mistakes(table: _Table) -> list[str]:
    return [
        *table.mistakes,
        *(table.drop, table.drop),
        f"DELETE FROM {table.sql}",
        f"DELETE FROM {table.sql} WHERE id IN (1, 3, 7)",
        f"UPDATE {table.sql} SET amount = 99",
        f"TRUNCATE {table.sql} CASCADE",
        f"{table.insert((28,))}; DELETE FROM {table.sql} WHERE id = 4",
        f"ALTER TABLE {table.sql} DROP amount CASCADE",
    ]
