"""Tests the check that the cluster and the services on its hosts are healthy."""

import socket
import struct
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from flightmode.config import parse_config
from flightmode.model.hosts.host_process_releases import RELEASE_PYTHON
from flightmode.operations.checks.cluster_health import list_health_problems
from flightmode.provision.service_probes.service_health_scripts import (
    parse_service_problems,
    render_proxy_probe,
    render_service_check,
)
from tests.unit.provision.plan_setup import CONFIG, TEXT, want
from tests.unit.provision.service_check_setup import node, status, with_node
from tests.unit.statuses import status_of
from tests.wait import WAIT_S


def test_a_cluster_with_everything_is_healthy() -> None:
    assert list_health_problems(status_of(status())) == ()


@pytest.mark.parametrize(
    ("found", "words"),
    [
        (status(writes=None), "why"),
        (status(store_reachable=False), "etcd does not answer ams"),
        (with_node("wit", heard=False), "wit is silent"),
        (with_node("ams", heard=False), "ams is silent"),
        (with_node("fra", streaming=False), "fra is not streaming"),
        (with_node("fra", sync=False), "no standby holds every commit"),
    ],
)
def test_a_cluster_that_lacks_something_is_not_whole(found: dict[str, Any], words: str) -> None:
    assert list_health_problems(status_of(found)) == (words,)


def test_of_two_standbys_one_holds_every_commit_and_both_follow() -> None:
    found = status()
    found["nodes"][2] = node("ber", streaming=True)
    assert list_health_problems(status_of(found)) == ()
    found["nodes"][2] = node("ber")
    assert list_health_problems(status_of(found)) == ("ber is not streaming",)


# ----------------------------------------------------------------------------- on the hosts

SYSTEMCTL = """#!/bin/sh
shift
for unit; do
    case "$unit" in flightmode-etcd.service) echo "${ETCD:?}" ;; *) echo active ;; esac
done
"""


def asked(tmp_path: Path, name: str, etcd: str = "active", python: str = "true") -> tuple[str, ...]:
    (tmp_path / "systemctl").write_text(SYSTEMCTL)
    (tmp_path / "systemctl").chmod(0o755)
    text = render_service_check(CONFIG, want(name)).replace(RELEASE_PYTHON, python)
    environment = {"PATH": f"{tmp_path}:/usr/bin:/bin", "ETCD": etcd}
    done = subprocess.run(["sh", "-c", text], capture_output=True, text=True, env=environment)
    return parse_service_problems(done.stdout)


def test_a_host_on_which_all_runs_lacks_nothing(tmp_path: Path) -> None:
    for name in ("ams", "wit", "web"):
        assert asked(tmp_path, name) == ()


def test_an_etcd_that_does_not_run_is_named(tmp_path: Path) -> None:
    for name in ("ams", "wit"):
        assert asked(tmp_path, name, "failed") == ("flightmode-etcd.service is failed",)


def test_units_about_which_systemd_has_not_answered_are_unknown(tmp_path: Path) -> None:
    assert {"flightmode-etcd.service is unknown", "flightmode-agent.service is unknown"} <= {
        *asked(tmp_path, "ams", "")
    }


def test_a_proxy_that_answers_nobody_is_named(tmp_path: Path) -> None:
    (told,) = asked(tmp_path, "web", python="false")
    assert "its proxy does not serve" in told
    assert asked(tmp_path, "ams", python="false") == ()


def test_an_answer_that_was_cut_off_is_no_good_news() -> None:
    assert parse_service_problems("") == ("the check of its services did not finish",)
    assert parse_service_problems("a is b\nc is") == (
        "a is b",
        "the check of its services did not finish",
    )
    assert parse_service_problems("end\n") == ()


@pytest.mark.slow
def test_the_probe_asks_through_the_proxy_and_knocks_where_it_has_no_name() -> None:
    text = render_proxy_probe(CONFIG)
    compile(text, "probe", "exec")
    assert "SELECT 1" in text
    assert "/etc/flightmode/secrets/app" in text
    with socket.create_server(("127.0.0.1", 0)) as door:
        own = f"[proxy]\nusers_file = '/etc/users'\nport = {door.getsockname()[1]}\n"
        knock = [sys.executable, "-c", render_proxy_probe(parse_config(f"{TEXT}{own}", name="it"))]
        for answer, is_well in ((b"N", True), (b"", False)):
            with subprocess.Popen(knock, stderr=subprocess.PIPE) as knocks:
                there, _ = door.accept()
                with there:
                    assert there.recv(8) == struct.pack("!II", 8, 80877103)
                    there.sendall(answer)
                assert (knocks.wait(WAIT_S) == 0) == is_well
    refused = subprocess.run(knock, capture_output=True, check=False)
    assert refused.returncode != 0
