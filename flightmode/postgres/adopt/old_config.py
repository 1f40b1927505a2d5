"""Reads the settings, access rules and environment of a server that is being adopted.

Only the names of settings are parsed, from the files and all that they include.  The values come
from `postgres -C` (manual, chapter 20.1 and the page of `postgres`).  Debian keeps the files
outside the data directory, so a clone would not have them.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.errors import NotAdoptable, PostgresCommandFailed
from flightmode.model.postgres.reserved_parameters import RESERVED_PARAMETERS
from flightmode.path_exists import path_exists
from flightmode.postgres.system.environment import ENVIRONMENT, SETTING, parse_environment_file, unquote_value
from flightmode.postgres.system.run_program import run_as_current_user
from flightmode.shell_template import sh

DEBIAN: Final = Path("/etc/postgresql")
_PLACES: Final = frozenset({"data_directory", "config_file", "hba_file", "ident_file"})
_OF_ONE_MACHINE: Final = frozenset(
    {
        "krb_server_keyfile",
        "ssl_crl_dir",
        "ssl_crl_file",
        "ssl_dh_params_file",
        "ssl_passphrase_command",
        # It names a directory that only Debian's start script creates (PostgreSQL 14).
        "stats_temp_directory",
    }
)
"""These settings name files that other machines lack, so no standby would start with them."""
_METHODS: Final = frozenset({"scram-sha-256", "md5", "peer", "cert", "reject", "ident"})
_HOST_TYPES: Final = frozenset({"host", "hostssl", "hostnossl"})


@dataclass(frozen=True, slots=True)
class OldServerConfig:
    """The old server's configuration, which a clone of its data directory would not have."""

    parameters: dict[str, str]
    """Settings that differ from the defaults."""
    port: int
    also_at: tuple[str, ...]
    """The socket directories and addresses on which it listens."""
    clients_ca: str
    """The CAs of its clients' certificates, in PEM.  Empty if it asks for no certificate."""
    environment: dict[str, str]
    """The environment variables that Debian starts it with.  They may contain secrets."""
    environment_file: Path | None
    """The file that sets those variables."""
    left: tuple[str, ...]
    """Settings that are not taken over, because they name files of this machine."""
    archive_command: str
    """The one in force.  Empty if the server does not archive."""


def find_debian_conf(data_dir: Path, programs: Path, major: int, debian: Path = DEBIAN) -> Path | None:
    """Return Debian's postgresql.conf for this server, or None if it is in the data directory.

    Debian's file comes first, because one in the data directory may be stale.  Raises NotAdoptable
    if it is in neither place.
    """
    for conf in sorted(debian.glob(f"{major}/*/postgresql.conf")):
        with suppress(PostgresCommandFailed):  # Another cluster's file may be broken.
            its = _query_setting(programs, "data_directory", conf)
            if os.path.realpath(its) == os.path.realpath(data_dir):
                return conf
    if path_exists(data_dir / "postgresql.conf"):
        return None
    text = f"{data_dir}: it has no postgresql.conf, and no cluster in {debian}/{major} uses it"
    raise NotAdoptable(text, hint=sh(t"ls {data_dir}"))


def read_old_config(programs: Path, data_dir: Path, conf: Path | None) -> OldServerConfig:
    """Read the old configuration.  `conf` comes from `find_debian_conf`.  Raises PostgresCommandFailed."""
    file = conf or data_dir / "postgresql.conf"

    def now(name: str) -> str:
        return _query_setting(programs, name, file, data_dir)

    parameters = {} if conf is None else _read_changed_settings(programs, data_dir, conf)
    left = sorted(_OF_ONE_MACHINE & parameters.keys() - {"stats_temp_directory"})
    authority = now("ssl_ca_file") if now("ssl") == "on" else ""
    environment = file.with_name(ENVIRONMENT)
    has = conf is not None and path_exists(environment)
    return OldServerConfig(
        {name: value for name, value in parameters.items() if name not in _OF_ONE_MACHINE},
        int(now("port")),
        (*_split_comma_list(now("unix_socket_directories")), *_split_comma_list(now("listen_addresses"))),
        (data_dir / authority).read_text() if authority else "",
        parse_environment_file(environment.read_text()) if has else {},
        environment if has else None,
        tuple(left),
        "" if now("archive_mode") == "off" else now("archive_command"),
    )


def _query_setting(programs: Path, name: str, conf: Path, data_dir: Path | None = None) -> str:
    # Without a data directory, postgres demands these two paths, but reads neither.
    other = ["-c", f"hba_file={os.devnull}", "-c", f"ident_file={os.devnull}"]
    where = other if data_dir is None else ["-D", str(data_dir)]
    argv = [str(programs / "postgres"), "-C", name, *where, "-c", f"config_file={conf}"]
    return run_as_current_user(argv).strip()


def _split_comma_list(value: str) -> tuple[str, ...]:
    return tuple(word for each in value.split(",") if (word := each.strip().strip('"')))


def _read_changed_settings(programs: Path, data_dir: Path, conf: Path) -> dict[str, str]:
    """Return every setting that differs from its default and that Flightmode doesn't manage.

    Only names that occur in a file are looked up, because each lookup runs `postgres`.
    `--describe-config` doesn't print the true defaults (guc.c, PG 15).
    """
    described = run_as_current_user([str(programs / "postgres"), "--describe-config"]).splitlines()
    known = {fields[0].lower() for fields in (line.split("\t") for line in described)}
    names = {name.lower(): name for name in list_setting_names(conf)}
    found = {}
    for lower, name in sorted(names.items()):
        # An extension's setting has a dot.  Its default is unknown without the extension.
        if lower in known - RESERVED_PARAMETERS - _PLACES or "." in lower:
            value = _query_setting(programs, name, conf, data_dir)
            if value != _query_default_value(programs, name, data_dir):
                found[name] = value
    return found


def _query_default_value(programs: Path, name: str, data_dir: Path) -> str:
    if "." in name:
        return ""
    return _query_setting(programs, name, Path(os.devnull), data_dir)


def list_setting_names(conf: Path) -> Iterator[str]:
    """Yield the names of the settings in a file and in every file that it includes."""
    for line in conf.read_text(errors="replace").splitlines():
        found = SETTING.match(line)
        if found is None:
            continue
        name, value = found.groups()
        if name.lower() in ("include", "include_if_exists", "include_dir"):
            for each in _resolve_include(conf, name.lower(), unquote_value(value)):
                yield from list_setting_names(each)
        else:
            yield name


def _resolve_include(conf: Path, how: str, where: str) -> list[Path]:
    path = conf.parent / where
    if how == "include_dir":
        return sorted(each for each in path.glob("*.conf") if not each.name.startswith("."))
    return [path] if path_exists(path) else []


def find_outside_includes(data_dir: Path) -> list[str]:
    """Return the lines of postgresql.conf that include files outside the data directory."""
    conf, found = data_dir / "postgresql.conf", []
    for line in conf.read_text(errors="replace").splitlines() if path_exists(conf) else ():
        setting = SETTING.match(line)
        if setting is not None and setting[1].lower() in ("include", "include_dir"):
            where = os.path.realpath(data_dir / unquote_value(setting[2]))
            if not Path(where).is_relative_to(os.path.realpath(data_dir)):
                found.append(line.strip())
    return found


def parse_hba_rules(hba_text: str) -> tuple[tuple[dict[str, str], ...], tuple[str, ...]]:
    """Split a pg_hba.conf into simple rules, and lines that the operator must carry over by hand.

    Replication rules are dropped, because ours replace them.
    """
    rules, left_out = [], []
    for line in (each.partition("#")[0].strip() for each in hba_text.splitlines()):
        fields = line.split()
        if len(fields) < 2 or fields[1] == "replication":
            continue
        rule = _parse_hba_rule(fields)
        if rule is None:
            left_out.append(line)
        else:
            rules.append(rule)
    return tuple(rules), tuple(left_out)


def _parse_hba_rule(fields: list[str]) -> dict[str, str] | None:
    if any(mark in field for field in fields for mark in ('"', "@", "/^")):
        return None
    match fields:
        case ["local", database, user, method] if method in _METHODS:
            return {"type": "local", "database": database, "user": user, "method": method}
        case [kind, database, user, address, method] if kind in _HOST_TYPES:
            if method not in _METHODS:
                return None
            return {"type": kind, "database": database, "user": user, "address": address, "method": method}
        case _:
            return None
