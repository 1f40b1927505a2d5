"""Runs `flightmode secrets renew`, and tries each old secret on the story's own hosts.

It uses other clients than the command's own check does.
"""

import asyncio
import base64
import json
import shlex
import shutil
import ssl
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from urllib.error import HTTPError, URLError
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

import pytest

from flightmode.config.derived.derive_entry_site import entry_machines, normalize_domain, site_of
from flightmode.config.derived.derived_values import api_url
from flightmode.config.rules.database_owner_rules import app_login_roles, database_owner, password_file_name
from flightmode.errors import FlightmodeError
from flightmode.heartbeat.datagram import HeartbeatMessage, encode_heartbeat
from flightmode.heartbeat.last_heard import HeartbeatChannel
from flightmode.model.app import cache
from flightmode.model.hosts.host_process_releases import release_python_argv
from flightmode.model.web.staging_site import authorization_header
from flightmode.operations.clients.ssh import tunnel_to_etcd
from flightmode.operations.database_url_and_shell import default_database
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.parts.cache.provision.credentials import derive_password
from flightmode.postgres.system.password_files import OWN
from flightmode.provision.credentials.secret_catalog import RENEWAL_RECORD
from tests.hosts.machines import Founder
from tests.wait import until_blocking

_RENEWAL_S = 3000.0
_PSQL = "cd / && runuser -u postgres -- psql -h /run/flightmode/postgres -XqAt"
_BEAT = """
import base64, socket, sys
link = socket.create_connection((sys.argv[1], int(sys.argv[2])), 4)
link.sendall(base64.b64decode(sys.argv[3]))
try:
    print("open" if link.recv(1) else "closed")
except TimeoutError:
    print("open")
except ConnectionResetError:
    print("closed")
"""
_OPEN_BACKUPS = """
import asyncio, sys
from pathlib import Path
from flightmode.daemon.factories import archive_config
from flightmode.errors import ArchiveError, ArchiveUnreachable
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.backups.pgbackrest.repository import PgBackRest
from flightmode.backups.pgbackrest.settings import with_passphrase
config = archive_config(load_cluster_dir(Path("/etc/flightmode/flightmode.toml")).config, sys.argv[1])
try:
    print(len(asyncio.run(PgBackRest(with_passphrase(config, sys.argv[2])).read_contents()).complete))
except ArchiveUnreachable:
    raise
except ArchiveError:
    print("refused")
"""


@dataclass(frozen=True)
class Stolen:
    """A copy of the cluster's directory from before the renewal, and a moment of that time."""

    home: Path
    moment: datetime


def check_secrets_renew(me: Founder) -> None:
    """A client that keeps logging in with the old password may only run during the first half."""
    check_old_secrets(me, renew_secrets(me))


def renew_secrets(me: Founder) -> Stolen:
    """Run the command.  If it waits for clients that it does not run, their passwords stay."""
    home = shutil.copytree(me.home, me.home.with_name("stolen"))
    _run_sql(me, "CREATE TABLE public.stolen AS SELECT 1 AS id")
    config = load_cluster_dir(me.toml).config
    _run_sql(me, f"ALTER TABLE public.stolen OWNER TO {database_owner(config, default_database(config))}")
    stolen = Stolen(home, datetime.now(UTC))
    _run_sql(me, "DROP TABLE public.stolen")
    assert "new certificates" in me.does("secrets", "renew", "--plan").out
    ran = me.types("secrets", "renew", "--config", str(me.toml), within_s=_RENEWAL_S)
    said = " ".join(ran.out.split())
    assert ran.status == (3 if "--finish" in said else 0)
    assert "unfinished" not in said
    assert "your SSH key" in said
    return stolen


def check_old_secrets(me: Founder, stolen: Stolen) -> None:
    """Finish the renewal if it waits.  Then each new secret gets in, and no old one does."""
    if (me.home / RENEWAL_RECORD).exists():
        me.does("secrets", "renew", "--finish", within_s=_RENEWAL_S)
    me.until_whole()
    for home in (me.home, stolen.home):
        answers = {
            **_try_api(me, home),
            **_try_roles(me, home),
            **_try_heartbeat_key(me, home),
            **_try_cache(me, home),
            **_try_staging_site(me, home),
            **_try_passphrase(me, home),
        }
        print(home.name, answers)
        assert answers == dict.fromkeys(answers, home == me.home)
    _check_etcd(me, stolen)
    assert "nothing to do" in me.does("provision").out
    if load_cluster_dir(me.toml).config.backup.kind is not None:
        _check_older_backups(me, stolen)
    # A node says so if it has never heard a fence, as with a key that the fence has not read.
    until_blocking(me.status, "all fences are heard", 60, holds=_hears_all_fences)


def _hears_all_fences(status: object) -> bool:
    return status is not None and "never heard from" not in json.dumps(status)


def _run_sql(me: Founder, statement: str) -> str:
    words = shlex.join([default_database(load_cluster_dir(me.toml).config), "-c", statement])
    return me.hosts.ssh(me.primary, f"{_PSQL} {words}")


def _read(home: Path, name: str) -> str:
    return (home / "secrets" / name).read_text().strip()


def _get(url: str, context: ssl.SSLContext, headers: dict[str, str]) -> bool:
    opener = build_opener(ProxyHandler({}), HTTPSHandler(context=context))
    try:
        opener.open(Request(url, headers=headers), timeout=30).close()
    except HTTPError as answer:
        answer.close()
        return answer.code not in (401, 403)
    except URLError, ssl.SSLError, ConnectionError:
        return False
    return True


def _try_api(me: Founder, home: Path) -> dict[str, bool]:
    config, found = load_cluster_dir(me.toml).config, {}
    for name, node in config.nodes.items():
        url = f"{api_url(config, name)}/deeds"
        context = ssl.create_default_context(cafile=me.home / "ca/ca.crt")
        if config.api.token and node.kind == "database" and (home / "secrets/api-token").exists():
            bearer = {"Authorization": f"Bearer {_read(home, 'api-token')}"}
            found[f"token at {name}"] = _get(url, context, bearer)
        context = ssl.create_default_context(cafile=me.home / "ca/ca.crt")
        context.load_cert_chain(home / "operator/client.crt", home / "operator/client.key")
        found[f"certificate at {name}"] = _get(url, context, {})
    return found


def _check_etcd(me: Founder, stolen: Stolen) -> None:
    """The thief knows the new CA's certificate, which is public."""
    shutil.copy(me.home / "operator/ca.crt", stolen.home / "operator/ca.crt")

    async def list_members(home: Path) -> int:
        async with tunnel_to_etcd(load_cluster_dir(home / "flightmode.toml"), [me.primary]) as store:
            return len(await store.members.list())

    with ThreadPoolExecutor(1) as thread:
        assert thread.submit(asyncio.run, list_members(me.home)).result() == 3
        with pytest.raises(FlightmodeError):
            thread.submit(asyncio.run, list_members(stolen.home)).result()


def _try_roles(me: Founder, home: Path) -> dict[str, bool]:
    """Our roles log in from the standby, and the owners as the primary's own proxy would."""
    config, primary = load_cluster_dir(me.toml).config, me.primary
    standby = next(n for n, x in config.nodes.items() if x.kind == "database" and n != primary)
    node = config.nodes[primary]
    server = f"host={node.host} port={node.postgres_port} dbname=postgres sslmode=require"
    files = {**OWN, **{role: password_file_name(role) for role in app_login_roles(config)}}
    found = {}
    for role, name in files.items():
        conninfo = f"{server} user={role}" + " replication=true" * (name == "replication")
        psql = shlex.join(["psql", "-XwAt", conninfo, "-c", r"\echo admitted"])
        source = standby if role in OWN else primary
        said = me.hosts.ssh(source, f"PGPASSWORD={_read(home, name)} {psql} 2>&1 || true")
        assert said.strip() == "admitted" or "password authentication failed" in said, said
        found[role] = said.strip() == "admitted"
    return found


def _try_heartbeat_key(me: Founder, home: Path) -> dict[str, bool]:
    beat = (
        encode_heartbeat(
            HeartbeatMessage("", HeartbeatChannel.AGENT_TCP, 0.0, 1),
            _read(home, "heartbeat").encode(),
        )
        + b"\n"
    )
    primary, found = me.primary, {}
    for name, node in load_cluster_dir(me.toml).config.nodes.items():
        if name != primary:
            words = (node.host, str(node.heartbeat_port), base64.b64encode(beat).decode())
            said = me.hosts.ssh(primary, shlex.join(release_python_argv("-c", _BEAT, *words)))
            found[f"heartbeat key at {name}"] = said.strip() == "open"
    return found


def _try_cache(me: Founder, home: Path) -> dict[str, bool]:
    config = load_cluster_dir(me.toml).config
    if config.cache.memory_mb is None:
        return {}
    tls, found = f"{cache.DIRECTORY}/tls", {}
    client = f"{config.cache.server}-cli --tls --cacert {tls}/ca.crt"
    client += f" --cert {tls}/peer.pem --key {tls}/peer.pem"
    for name, node in config.nodes.items():
        ports = {cache.WATCHER: config.cache.sentinel_port}
        if node.kind == "database":
            ports |= dict.fromkeys((cache.APP, cache.NODE), config.cache.server_port)
        for account, port in ports.items():
            login = f"AUTH {account} {derive_password(_read(home, cache.SECRET), account)}"
            said = me.hosts.ssh(name, f"{client} -h {node.host} -p {port} {login} 2>&1 || true")
            assert said.split()[0] in ("OK", "WRONGPASS"), said
            found[f"cache's {account} at {name}"] = said.split()[0] == "OK"
    return found


def _try_staging_site(me: Founder, home: Path) -> dict[str, bool]:
    here = load_cluster_dir(me.toml)
    site = site_of(here.config)
    if site is None or not here.config.app.staging.domain:
        return {}
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    headers = {
        "Host": normalize_domain(here.config.app.staging.domain),
        "Authorization": authorization_header(_read(home, "staging-site")),
    }
    urls = {x: f"https://{here.host_of(x)}:{site.https_port}/" for x in entry_machines(here.config)}
    return {f"staging site at {x}": _get(url, context, headers) for x, url in urls.items()}


def _try_passphrase(me: Founder, home: Path) -> dict[str, bool]:
    if load_cluster_dir(me.toml).config.backup.kind is None:
        return {}
    primary, passphrase = me.primary, _read(home, "backup-passphrase")
    said = me.hosts.ssh(primary, shlex.join(release_python_argv("-c", _OPEN_BACKUPS, primary, passphrase)))
    assert said.strip() != "0"
    return {"passphrase": said.strip() != "refused"}


def _check_older_backups(me: Founder, stolen: Stolen) -> None:
    """The table was dropped before the renewal, so only the older backups have it."""
    restore = f"flightmode restore --at {stolen.moment.isoformat()} --table public.stolen"
    database = default_database(load_cluster_dir(me.toml).config)
    print(me.hosts.ssh(me.primary, f"{restore} --database {database}", within_s=600.0))
    assert _run_sql(me, "TABLE public.stolen").strip() == "1"
    _run_sql(me, "DROP TABLE public.stolen")
    me.does("backup", "rehearse")
