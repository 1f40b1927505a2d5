"""Tests that root's look at a host follows a user's links only with that user's rights."""

import hashlib
import os
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path

from flightmode.provision.facts.detect_stale_local_passwords import LAST_CHANGE, PATH
from flightmode.provision.facts_with_parts import parse_facts, render_facts_script
from tests.unit.provision.plan_setup import want
from tests.unit.provision.steps.proxy_socket_dir_setup import USER, as_root
from tests.unit.provision.steps.proxy_socket_dir_setup import room as room


@as_root
def test_a_look_reads_and_writes_nothing_of_root_behind_a_link(room: Path) -> None:
    home, closed = room / "home", room / "closed"
    (home / "15/main").mkdir(parents=True)
    closed.mkdir(0o700)
    for each in (closed / "marker", home / "of-root", home / "own"):
        each.touch(0o600)
        each.write_text("disabled\n")
    for each in (home, home / "own"):
        shutil.chown(each, USER)
    links = {"file": closed / "marker", "data": closed, "allowed": home / "own"}
    for name, target in {**links, "15/main/start.conf": closed / "marker"}.items():
        (home / name).symlink_to(target)
    (home / "15/main/postgresql.conf").touch()
    (room / "pg_conftool").write_text("#!/bin/sh\nid -un\n")
    (room / "pg_conftool").chmod(0o755)
    os.utime(closed, (1, 1))
    names = ("of-root", "allowed", "file", "data/marker")
    paths = tuple(str(home / name) for name in names)
    text = render_facts_script(replace(want("ams"), postgres_user=USER, unwanted=paths))
    text = text.replace("set -- /var/lib", f"set -- {home}/data")
    text = text.replace("/etc/postgresql/", f"{home}/")
    environment = {"PATH": f"{room}:{os.environ['PATH']}"}
    done = subprocess.run(["sh", "-c", text], capture_output=True, text=True, env=environment)
    facts = parse_facts(done.stdout)
    assert facts is not None, done.stderr
    digest = hashlib.sha256(b"disabled\n").hexdigest()
    assert [facts.held[each].digest == digest for each in paths] == [True, True, False, False]
    assert [(each.start, each.data_dir) for each in facts.clusters] == [("auto", USER)]
    assert closed.stat().st_mtime == 1


def test_the_last_change_of_a_password_is_not_read_behind_a_link(tmp_path: Path) -> None:
    (tmp_path / "other").write_text("marker\n")
    (tmp_path / "changes").symlink_to("other")
    command = LAST_CHANGE.replace(PATH, str(tmp_path / "changes"))
    said = subprocess.check_output(["sh", "-c", command], text=True)
    assert said.strip() not in ("", "marker")
