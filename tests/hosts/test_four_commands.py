"""A Heroku project gets to HTTPS by the four commands of docs/how-to/describe.md, unchanged.

It has no /health, and it reads DB_HOST and DB_PASSWORD.  Then its password changes, and it moves.
"""

from pathlib import Path

import pytest

from flightmode.config.schema import NodeSettings
from flightmode.config.text.edit import replace_node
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

        old = site.me.password()
        site.me.does("passwords", "change")
        site.me.does("passwords", "finish")
        assert site.me.password() != old
        assert styles[read_style_path(site)] == "two"

        move_ams(site)
        assert styles[read_style_path(site, ("osl", "fra"))] == "two"
        assert {path: site.get("osl", path)[2] for path in styles} == styles
