"""A staging site runs beside production on three hosts, as docs/how-to/staging-site.md says."""

import json
import shlex
import time
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
import tomlkit

from bench.web import web_site
from flightmode.model.app.app_paths import PRODUCTION, STAGING
from flightmode.model.web.staging_site import SECRET, authorization_header
from flightmode.parts.app.machines.provision.staging_site_isolation import FIREWALL_UNIT
from flightmode.pki.private_files import write_private
from hosts.installation import CHECKOUT
from hosts.prebuilt import copy_library
from tests.hosts import staging_project
from tests.hosts.all_is_lost_setup import STORAGE, backs_up, knows_storage, stored
from tests.hosts.machines import NODES, missing
from tests.hosts.shop_lab import make_wheels_layer
from tests.hosts.web_lab import ENTRIES, GENEROUS_S, Shop, lab
from tests.integration.object_storage import ObjectStorage
from tests.unit.parts.app.project.projects import commit
from tests.wait import until_blocking

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

PAGE = CHECKOUT / "docs" / "how-to" / "staging-site.md"
NAME = web_site.DOMAIN.replace("shop", "staging")
APP = f"""
[databases.app]
[cache]
memory_mb = 16
[jobs.tick]
schedule = "* * * * *"
command = "touch ~/ticked"
[app]
project = "../project"
command = "python app.py"
build = "python app.py built"
migrate = "python app.py ~/migrated; psql $DATABASE_URL -v ON_ERROR_STOP=1 -f migrate.sql"
secrets_file = "secrets/app.env"
workers.mail = "sleep infinity"
static."/static/" = "assets"
environment = {{ DB_PORT = "{{database.port}}", SITE = "https://{web_site.DOMAIN}" }}
"""
OF_PRODUCTION = f"cat {PRODUCTION.deploy_record_file}; systemctl show -p MainPID {PRODUCTION.web_unit}"


def list_places(site: Shop) -> list[str]:
    """Return what production's application can reach on fra."""
    local = [f"127.0.0.1:{port}" for port in (6432, 6379, 8443)]
    nodes = [f"{site.address(name)}:{port}" for name in ENTRIES for port in (5432, 6380, 26379)]
    files = ["/run/flightmode-proxy/.s.PGSQL.6432", PRODUCTION.home, PRODUCTION.releases_dir]
    return [*local, "127.0.0.1:8000", *nodes, f"{site.address('wit')}:26379", *files]


def commit_version(site: Shop, version: str) -> None:
    table = "CREATE TABLE IF NOT EXISTS versions (name text)"
    files = {
        "app.py": Path(staging_project.__file__).read_text(),
        "requirements.txt": "",
        "version": version,
        "assets/app.css": version,
        "places": "\n".join(list_places(site)),
        "migrate.sql": f"{table}; INSERT INTO versions VALUES ('{version}');",
    }
    commit(site.me.home.parent / "project", files)


def set_up(site: Shop, storage: ObjectStorage) -> None:
    me, (table,) = site.me, web_site.blocks("toml", PAGE)
    nodes = [f"--database={name}={site.address(name)}" for name in ENTRIES]
    nodes += [f"--witness=wit={site.address('wit')}"]
    assert me.types("init", str(me.home), "--ssh-key", str(me.hosts.key), *nodes).status == 0
    backs_up(me, storage)
    knows_storage(me, storage)
    me.sets("proxy", 'socket_dir = "/run/flightmode-proxy"\n')
    entry = {"domains": [web_site.DOMAIN], "acme_directory": site.pebble.directory}
    more = tomlkit.dumps({"entry": {**entry, "dns": site.knot.settings}})
    me.toml.write_text(me.toml.read_text() + APP + more + table.replace("staging.example.org", NAME))
    secrets = {"dns": site.knot.secret, "entry-ca": site.pebble.roots}
    secrets |= {"app.env": "PAYMENTS=live\nMAIL=live\n", "staging.env": "PAYMENTS=test\n"}
    for name, text in secrets.items():
        write_private(me.home / "secrets" / name, text)
    (me.home / "scrub.sql").write_text("UPDATE versions SET name = 'scrubbed';\n")
    commit_version(site, "one")
    copy_library(me.hosts)
    me.does("provision")
    me.does("deploy")
    site.until(lambda seen: NAME in seen.certificate.domains, "the certificate", GENEROUS_S)


def make_copy(site: Shop) -> None:
    scrub = str(site.me.home / "scrub.sql")
    site.me.does("staging", "up", "--on", "fra", "--scrub", scrub, "--database", "app")


def log_in(site: Shop) -> dict[str, str]:
    password = (site.me.home / "secrets" / SECRET).read_text().strip()
    return {"Host": NAME, "Authorization": authorization_header(password)}


def read_report(site: Shop, machine: str = "ams", *, of_staging: bool = True) -> Any:
    """Return what the application tells, or the status with which the entry fails."""
    status, _, body = site.get(machine, "/report", **(log_in(site) if of_staging else {}))
    return json.loads(body) if status == 200 else status


def wait_for_rows(site: Shop, rows: list[str]) -> Any:
    return until_blocking(
        lambda: read_report(site),
        f"the site shows {rows}",
        GENEROUS_S,
        holds=lambda said: isinstance(said, dict) and said["rows"] == rows,
    )


def check_entries(site: Shop) -> None:
    assert {*site.knot.lookup(NAME)[0]} == {*map(site.address, ENTRIES)}
    for machine in ENTRIES:
        assert site.get(machine, "/health", Host=NAME)[0] == 401
        assert site.get(machine, "/static/app.css", Host=NAME)[0] == 401
        assert site.get(machine, "/static/app.css", **log_in(site))[2] == "two"
        assert site.get(machine, "/static/app.css")[2] == "one"
        assert read_report(site, machine)["version"] == "two"


def check_isolation(site: Shop) -> None:
    ours, theirs = read_report(site), read_report(site, "fra", of_staging=False)
    assert (theirs["rows"], theirs["web"]) == (["one"], list_places(site))
    assert (ours["rows"], ours["web"]) == (["scrubbed", "two"], [])
    assert (ours["build"], ours["migration"]) == ([], [])
    variables = ours["environment"]
    expected = {"PAYMENTS": "test", "DB_PORT": "6433", "SITE": f"https://{NAME}", "MAIL": None}
    assert {name: variables.get(name) for name in expected} == expected
    cache = f"redis-cli -u {variables['CACHE_URL']} ping"
    assert site.me.hosts.ssh("fra", cache).strip() == "PONG"
    copy, real = (urlsplit(each["environment"]["DATABASE_URL"]) for each in (ours, theirs))
    for url, other in ((copy, real), (real, copy)):
        swapped = shlex.quote(url.geturl().replace(url.password, other.password))
        assert "authentication failed" in site.me.hosts.ssh("fra", f"! psql {swapped} -c '' 2>&1")


def check_failing_closed(site: Shop) -> None:
    hosts = site.me.hosts
    hosts.ssh("fra", "nft flush ruleset")
    assert read_report(site)["web"] == []
    hosts.ssh("fra", f"systemctl kill --signal=KILL {FIREWALL_UNIT}")
    hosts.until_true("fra", f"! pgrep -u {STAGING.user}", within_s=GENEROUS_S)
    assert read_report(site) == 503
    hosts.machines["fra"].shut_down()
    hosts.boot("fra")
    assert wait_for_rows(site, ["scrubbed", "two"])["web"] == []


def check_new_copy(site: Shop) -> None:
    me = site.me
    me.does("staging", "down", "--on", "fra")
    assert read_report(site)["rows"] == []
    make_copy(site)
    me.sets("app.staging", 'workers = ["mail"]\njobs = ["tick"]\n')
    me.does("deploy", "--staging")
    assert read_report(site)["rows"] == ["scrubbed", "two"]
    me.hosts.ssh("fra", f"systemctl is-active {STAGING.worker_unit_name('mail')}")
    me.hosts.until_true("fra", f"test -e {STAGING.home}/ticked", within_s=GENEROUS_S)


def check_removal(site: Shop) -> None:
    me = site.me
    me.toml.write_text(me.toml.read_text().partition("\n[app.staging]")[0])
    me.does("provision")
    places = f"{STAGING.root} {STAGING.home} {STAGING.directory} /etc/systemd/system/{STAGING.slice}"
    left = f"ls -d {places} /etc/systemd/system/{STAGING.prefix}-* 2>/dev/null"
    left += f"; getent passwd {STAGING.user}; nft list tables | grep staging_site; true"
    assert me.hosts.ssh("fra", left) == ""
    assert read_report(site, of_staging=False)["rows"] == ["one"]


def test_a_commit_runs_against_the_copy_and_reaches_nothing_of_production() -> None:
    with (
        lab(PAGE, NODES, make_wheels_layer(), (), 90 * 86400) as site,
        ObjectStorage(site.me.hosts.entrance, STORAGE) as storage,
    ):
        me = site.me
        set_up(site, storage)
        since_s, before = time.time(), me.hosts.ssh("fra", OF_PRODUCTION)
        commit_version(site, "two")
        assert "FM863" in site.types("flightmode deploy --staging", exits=69).out
        stored(me, since_s)
        make_copy(site)
        assert f"https://{NAME}/" in site.types("flightmode deploy --staging").out
        assert me.hosts.ssh("fra", OF_PRODUCTION) == before
        assert "worker" not in me.hosts.ssh("fra", f"ls /etc/systemd/system/{STAGING.prefix}-*")
        check_entries(site)
        check_isolation(site)
        check_failing_closed(site)
        check_new_copy(site)
        check_removal(site)
