"""Shell commands that run psql and pg_dump on a database node, as root.  Pure.

Names go through the environment, where libpq never reads them as connection strings.
"""

import shlex
from collections.abc import Sequence

from flightmode.config import Config, locations_of
from flightmode.config.rules.database_owner_rules import password_file_name
from flightmode.postgres.settings import SUPERUSER
from flightmode.postgres.sql.connection import session_options_for_major
from flightmode.postgres.sql.lift_memory_limit import NO_PARALLEL_WORKERS, build_lift_statement
from flightmode.postgres.sql.login import FOR_OPERATOR
from flightmode.program_files import render_program
from flightmode.provision.desired.desired_state import ETC
from flightmode.shell_template import sh


def sql_script_command(config: Config, node: str, database: str) -> str:
    """Return a command that runs the SQL of its input as the superuser, until the first error.

    A database's owner can change its `search_path`, so the session overrides the database's
    settings.  Commits wait for the standby, so that a failover loses none.
    """
    options = session_options_for_major(config.cluster.postgres_major)
    variables = _connection_variables(config, node, database, SUPERUSER) | {
        "PGOPTIONS": f"{options} -c synchronous_commit=on -c lock_timeout=10s",
        "PGCLIENTENCODING": "UTF8",
        # First aid never signals a session with such a name.
        "PGAPPNAME": "flightmode script",
    }
    return _render_exec_with_env("psql", variables, ("-XqAtw", "-vON_ERROR_STOP=1", "-f-"))


def interactive_psql_command(config: Config, node: str, database: str, role: str, arguments: Sequence[str]) -> str:
    """Return the command for the operator's own psql.  The node reads the password itself.

    The superuser gets an empty `search_path`.  In any other, a database's owner could put a
    function in the place of a built-in one, such as `lower(varchar)`.
    """
    variables = _connection_variables(config, node, database, role) | {"LC_ALL": "C.UTF-8"}
    if role == SUPERUSER:
        return _render_exec_with_env("psql", variables | {"PGOPTIONS": FOR_OPERATOR}, arguments)
    command = _render_exec_with_env("psql", variables, arguments)
    path = f"{ETC}/secrets/{password_file_name(role)}"
    missing = f"{node} has no password for {role} yet: run `flightmode provision`"
    return sh(
        t"[ -s {path} ] || {{ echo {missing} >&2; exit 2; }}; "
        t"export PGPASSWORD=\"$(tr -d ' \\r\\n' < {path})\"; {command:raw}"
    )


def pg_dump_command(config: Config, node: str, database: str, encoding: str) -> str:
    """Return a command that writes a gzipped SQL dump, which needs none of our roles.

    Without `encoding`, pg_dump would use a `client_encoding` that the database has stored.
    """
    major = config.cluster.postgres_major
    spelling = "-c lc_monetary=C -c quote_all_identifiers=off"
    variables = _connection_variables(config, node, database, SUPERUSER) | {
        "PGOPTIONS": f"{session_options_for_major(major)} {spelling}",
        "PGAPPNAME": "flightmode script",
    }
    program = f"{config.postgres.bin_dir or f'/usr/lib/postgresql/{major}/bin'}/pg_dump"
    without = ("owner", "acl", "tablespaces", "publications", "subscriptions", "password")
    options = ("--compress=3", "--no-sync", f"--encoding={encoding}", *(f"--no-{each}" for each in without))
    return render_program(
        __file__,
        "dump_without_limit.sh",
        variables=[f"{name}={value}" for name, value in variables.items()],
        pg_dump=(program, *options),
        lift_backend=build_lift_statement("$backend"),
    )


def build_lift_script(config: Config, node: str) -> str:
    """Return the lines with which a script for `interactive_psql_command` lifts its limit on memory.

    The session may be any role's, so a second psql does it as the superuser, in the same database.
    """
    variables = {
        "PGHOST": str(locations_of(config, node).socket_dir),
        "PGUSER": SUPERUSER,
        "PGOPTIONS": session_options_for_major(config.cluster.postgres_major),
    }
    superuser_psql = _render_exec_with_env("psql", variables, ("-Xqw", "-c"))
    return (
        "SELECT pg_catalog.pg_backend_pid() AS pid \\gset\n"
        "\\setenv backend :pid\n"
        f'\\! {superuser_psql} "{build_lift_statement("$backend")}"\n'
        f"{NO_PARALLEL_WORKERS};\n"
    )


def _connection_variables(config: Config, node: str, database: str, role: str) -> dict[str, str]:
    """Only the superuser may use the socket.  Other roles log in as a proxy on that node would."""
    me = config.nodes[node]
    host = str(locations_of(config, node).socket_dir) if role == SUPERUSER else me.host
    return {"PGHOST": host, "PGPORT": str(me.postgres_port), "PGUSER": role, "PGDATABASE": database}


def _render_exec_with_env(program: str, variables: dict[str, str], arguments: Sequence[str]) -> str:
    assigned = (f"{name}={value}" for name, value in variables.items())
    return shlex.join(["exec", "env", *assigned, program, *arguments])
