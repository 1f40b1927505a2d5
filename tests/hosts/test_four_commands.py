"""A Heroku project gets to HTTPS by the four commands of docs/how-to/describe.md, unchanged.

It has no /health, and it reads DB_HOST and DB_PASSWORD.  Then its variables change, it restarts and goes back,
its password changes, and it moves.
"""

import json
from pathlib import Path

import pytest

from flightmode.config.schema import NodeSettings
from flightmode.config.text.edit import replace_node
from flightmode.errors import AppChangeFailed, ReleaseMisconfigured
from flightmode.model.app.app_paths import WEB_UNIT
from flightmode.pki.private_files import write_private
from tests.hosts.hats_project import PAGE, PROJECT, describe_project, read_style_path
from tests.hosts.machines import NODES, missing
from tests.hosts.shop_lab import make_wheels_layer
from tests.hosts.web_lab import ENTRIES, GENEROUS_S, Shop, lab
from tests.unit.parts.app.project.projects import commit
from tests.wait import until_blocking

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]


def bring_project(site: Shop, project: Path) -> None:
    """Type the four commands."""
    me = site.me
    words = [f"--database={name}={site.address(name)}" for name in ENTRIES]
    words += [f"--witness=wit={site.address('wit')}", f"--ssh-key={me.hosts.key}"]
    describe_project(site, project, *words)
    me.does("provision")
    me.does("deploy")
    me.does("entry", "--wait")


def read_pids(site: Shop, units: str, machines: tuple[str, ...]) -> set[str]:
    show = f"systemctl show --property=MainPID --value {units}"
    return {f"{name} {pid}" for name in machines for pid in site.me.hosts.ssh(name, show).split()}


def read_web_variables(site: Shop, name: str) -> list[str]:
    """Return the environment of the running web server."""
    pid = f"$(systemctl show --property=MainPID --value {WEB_UNIT})"
    return site.me.hosts.ssh(name, f"cat /proc/{pid}/environ").split("\0")


def change_variables(site: Shop) -> None:
    """A good change leaves `provision` nothing to do, and a bad one leaves everything as it was."""
    me = site.me
    where = ("--config", str(me.toml))
    services = "flightmode-agent flightmode-steward flightmode-proxy"
    service_pids = read_pids(site, services, NODES)
    secret = 'a "b" $c ${d} \\e\nf'
    assert me.types("env", "set", "MODE=a=b", "--secret", "TOKEN", *where, stdin=secret).status == 0
    for name in ENTRIES:
        assert {"MODE=a=b", f"TOKEN={secret}"} <= {*read_web_variables(site, name)}
    assert "TOKEN (secret)" in me.does("env", "list").out

    files = {path: path.read_bytes() for path in (me.toml, me.home / "secrets/app.env")}
    weak = me.types("env", "set", "--secret", "SECRET_KEY", *where, stdin="change-me")
    assert weak.status == ReleaseMisconfigured.exit_status
    crashing = me.types("env", "unset", "SECRET_KEY", "MODE", "--despite-findings", *where)
    assert (crashing.status, "previous values again" in crashing.out) == (AppChangeFailed.exit_status, True)
    assert {path: path.read_bytes() for path in files} == files
    assert site.overview().wishes.drains == ()

    web_pids = read_pids(site, WEB_UNIT, ENTRIES)
    assert "nothing to do" in me.does("provision").out
    assert (read_pids(site, services, NODES), read_pids(site, WEB_UNIT, ENTRIES)) == (service_pids, web_pids)
    me.does("restart", "--app")
    assert read_pids(site, WEB_UNIT, ENTRIES).isdisjoint(web_pids)


def go_back_two_releases(site: Shop, project: Path) -> None:
    style = read_style_path(site)
    for text in ("three", "four"):
        commit(project, {"assets/app.css": text})
        site.me.does("deploy")
    listed = json.loads(site.me.does("releases", "--json").out)["releases"]
    assert [(each["state"], each["outcome"]) for each in listed[:2]] == [
        ("current", "succeeded"),
        ("kept", "succeeded"),
    ]
    assert all(each["by"] and each["wall_s"] for each in listed)
    site.me.does("rollback", listed[2]["release"][:7])
    assert read_style_path(site) == style


def move_ams(site: Shop) -> None:
    """A file that the toml names comes along."""
    me = site.me
    users = me.home / "users"
    write_private(users, f'"app" "{me.password()}"\n"newcomer" "word"\n')
    me.sets("proxy", 'users_file = "users"\n')
    me.does("provision")
    to, osl = me.hosts.scratch_dir / "new.toml", NodeSettings(host=site.address("osl"))
    to.write_text(replace_node(me.toml.read_text(), "ams", "osl", osl))
    me.does("move", "--to", str(to), within_s=900.0)
    assert me.hosts.ssh("osl", "cat /etc/flightmode/users") == users.read_text()
    entries = {site.address("osl"), site.address("fra")}
    until_blocking(lambda: site.published() == entries, "DNS follows the move", GENEROUS_S)


def test_a_project_gets_to_https_then_a_new_password_and_a_new_machine() -> None:
    with lab(PAGE, (*NODES, "osl"), make_wheels_layer(), (), 90 * 86400) as site:
        project = site.me.home.parent / "hats"
        commit(project, PROJECT)
        bring_project(site, project)
        styles = {read_style_path(site): "one"}
        commit(project, {"assets/app.css": "two"})
        site.me.does("deploy")
        styles[read_style_path(site)] = "two"
        assert len(styles) == 2
        change_variables(site)
        go_back_two_releases(site, project)

        old = site.me.password()
        site.me.does("passwords", "change")
        site.me.does("passwords", "finish")
        assert site.me.password() != old
        assert styles[read_style_path(site)] == "two"

        move_ams(site)
        assert styles[read_style_path(site, ("osl", "fra"))] == "two"
        assert {path: site.get("osl", path)[2] for path in styles} == styles
