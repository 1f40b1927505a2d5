"""A database node keeps its secrets from PostgreSQL and its proxy, and locks nobody out."""

import os
import socket
import struct
import subprocess
import threading
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from flightmode.api.server.auth import AccessControl, CallerKind
from flightmode.api.server.https import common_name
from flightmode.daemon.proxy import check_proxy_can_start
from flightmode.errors import BundleMissing
from flightmode.model.node_users import CLOSED, NODE_GROUP, PROXY_USER, SHIELD
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.rollout.trust_new_ca import with_ca_files_only
from flightmode.parts.app.machines.provision.firewall import render_guard_script
from flightmode.parts.app.machines.provision.units import SLICE
from flightmode.pki import CertificateAuthority, write_private
from flightmode.provision.checks.host_prerequisite_checks import refuse_shared_proxy
from flightmode.provision.desired.desired_state import AGENT, PROXY, STAND_IN, STEWARD, UNITS, WAL_SENDER, DesiredHost
from flightmode.provision.desired.proxy_files_units import FILES_SERVICE, SOCKET_UNIT
from flightmode.provision.desired.systemd_units import PROXY_HOME
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.facts.host_facts import FileState, HostFacts
from flightmode.provision.host_file_bundle import load_host_bundle
from flightmode.provision.plan import TAKEOVER, HostPlan, plan_host_steps
from flightmode.provision.rollout.host_restart_order import split_off_proxy_takeover, split_off_restarts
from flightmode.provision.steps.proxy_takeover_relay import relay_takeover
from flightmode.provision.steps.user_separation import OF_POSTGRES
from flightmode.proxy.rust_proxy_settings import ProxyPaths
from tests.unit.provision.node_users_setup import edit_proxy, toml
from tests.unit.provision.plan_setup import BARE, NOW_S, RELEASE, done, planned, want
from tests.wait import until_blocking

__all__ = ["toml"]


def describe_node(toml: Path) -> DesiredHost:
    config = load_cluster_dir(toml).config
    return build_desired_host(config, "ams", load_host_bundle(config, toml, "ams"))


def list_contents(host: DesiredHost, directory: str) -> dict[str, bytes]:
    ours = (each for each in host.files if each.path.startswith(f"{directory}/"))
    return {each.path.removeprefix(f"{directory}/"): each.content for each in ours}


def describe_shared_user(host: DesiredHost) -> HostFacts:
    """The node while its proxy has PostgreSQL's user."""
    facts = done(host)
    held = {p: h for p, h in facts.held.items() if not p.startswith(PROXY_HOME)}
    held[f"{UNITS}/{PROXY}"] = FileState(0o644, "root:root", "old")
    listeners = {**facts.listeners, 6432: "systemd"}
    return replace(facts, held=held, listeners=listeners, proxy_user="postgres")


def plan_node(toml: Path, facts: HostFacts, release: str) -> HostPlan:
    return plan_host_steps(load_cluster_dir(toml).config, describe_node(toml), facts, release, NOW_S)


def test_only_the_agent_and_the_steward_can_open_the_secrets(toml: Path) -> None:
    host = describe_node(toml)
    assert {(host.directories[e].mode, host.directories[e].owner) for e in CLOSED} == {(0o750, f"root:{NODE_GROUP}")}
    units = list_contents(host, UNITS)
    for line in (f"SupplementaryGroups={NODE_GROUP}", f"AmbientCapabilities={SHIELD}"):
        have_it = {name for name, text in units.items() if line.encode() in text}
        assert have_it == {AGENT, STAND_IN, STEWARD, WAL_SENDER}
    assert f"\nUser={PROXY_USER}\n".encode() in units[PROXY]
    assert set(list_contents(host, f"{PROXY_HOME}/secrets")) == {"app"}


def test_neither_postgres_nor_the_proxy_has_a_key_for_etcd(toml: Path) -> None:
    host = describe_node(toml)
    own = list_contents(host, CLOSED[1])
    server, proxy = list_contents(host, OF_POSTGRES), list_contents(host, f"{PROXY_HOME}/tls")
    assert own["node.key"] not in (*server.values(), *proxy.values())
    node, shown, client = map(
        x509.load_pem_x509_certificate, (own["node.crt"], server["node.crt"], proxy["client.crt"])
    )
    uses = shown.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert list(uses) == [ExtendedKeyUsageOID.SERVER_AUTH]
    names = (e.extensions.get_extension_for_class(x509.SubjectAlternativeName) for e in (node, shown))
    assert len(set(names)) == 1
    assert shown.issuer == node.issuer != client.issuer
    subject = [((each.oid._name, each.value),) for each in client.subject]
    access = AccessControl(None, frozenset({"ams"}))
    assert access.classify_certificate(common_name({"subject": subject}), None) is CallerKind.PROXY


@pytest.mark.slow
def test_their_certificates_follow_the_node_s(toml: Path) -> None:
    home, first = toml.parent, list_contents(describe_node(toml), OF_POSTGRES)
    assert list_contents(describe_node(toml), OF_POSTGRES) == first
    CertificateAuthority.load(home / "ca").issue_node("ams", ["10.0.0.7"]).save(home / "nodes/ams/tls", "node")
    (home / "ca/ca.key").rename(home / "away")
    with pytest.raises(BundleMissing, match="put that file back"):
        describe_node(toml)
    (home / "away").rename(home / "ca/ca.key")
    assert list_contents(describe_node(toml), OF_POSTGRES)["node.crt"] != first["node.crt"]
    host = with_ca_files_only(describe_node(toml))
    assert set(list_contents(host, OF_POSTGRES)) == {"ca.crt"}
    assert set(list_contents(host, f"{PROXY_HOME}/tls")) == {"ca.crt", "apps.crt"}


def test_the_proxy_can_start_with_its_own_files(toml: Path, tmp_path: Path) -> None:
    for name, content in list_contents(describe_node(toml), PROXY_HOME).items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        write_private(tmp_path / name, content)
    here = load_cluster_dir(toml)
    tls, stem = here.find_operator_cert(tmp_path / "tls", "ams")
    assert stem == "client"
    assert check_proxy_can_start(here.config, ProxyPaths(tls, stem, tmp_path / "secrets", tmp_path / "run"))


def test_a_proxy_that_gets_its_own_user_keeps_its_clients(toml: Path) -> None:
    steps = plan_node(toml, describe_shared_user(describe_node(toml)), "newer")
    (takeover,) = split_off_proxy_takeover(split_off_restarts(steps)[1])[1].steps
    assert takeover.title == TAKEOVER
    assert takeover.command.index("proxy-socket-dir.sh") < takeover.command.index("relay_takeover")
    assert "rm -f /run/flightmode/proxy-users" in takeover.command
    assert "systemctl restart" not in takeover.command


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("line", "user"),
    [
        ('users_file = "users"', PROXY_USER),
        ('users_file = "secrets/users"', PROXY_USER),
        ('tls_cert = "tls/node.crt"\ntls_key = "tls/node.key"', PROXY_USER),
        ('users_file = "/etc/pgbouncer/userlist.txt"', PROXY_USER),
        ('socket_dir = "/run/postgresql"', PROXY_USER),
        ('socket_dir = "/srv/sockets"', PROXY_USER),
        ('socket_dir = "/run/flightmode/sockets"', "postgres"),
    ],
)
def test_the_proxy_can_read_the_files_that_it_is_given(toml: Path, line: str, user: str) -> None:
    for name in ("users", "secrets/users"):
        write_private(toml.parent / name, '"app" "word"\n')
    edit_proxy(toml, line)
    host = describe_node(toml)
    assert host.proxy_user == user
    assert f"\nUser={user}\n".encode() in list_contents(host, UNITS)[PROXY]
    steps = plan_node(toml, done(host), RELEASE).steps
    for file in (file for step in steps for file in step.files if file.path.endswith("/users")):
        assert file.owned.owner == f"{user}:{user}"
        assert not file.path.startswith(CLOSED)


def test_the_proxy_is_sent_the_host_s_files_and_never_the_node_s_key(toml: Path) -> None:
    assert SOCKET_UNIT not in describe_node(toml).units
    edit_proxy(toml, 'users_file = "/etc/u s"\ntls_cert = "tls/own.crt"\ntls_key = "tls/node.key"')
    host = describe_node(toml)
    (service,) = (each.content.decode() for each in host.files if each.path == FILES_SERVICE)
    assert 'send_files /etc/flightmode/tls/own.crt "/etc/u s"\n' in service
    assert host.units.index(SOCKET_UNIT) < host.units.index(PROXY)


def test_only_a_new_cluster_is_refused_a_proxy_with_the_agent_s_rights(toml: Path) -> None:
    new = dict.fromkeys(load_cluster_dir(toml).config.nodes, BARE)
    assert not refuse_shared_proxy(load_cluster_dir(toml).config, new)
    edit_proxy(toml, 'socket_dir = "/run/flightmode/postgres"')
    config = load_cluster_dir(toml).config
    (problem,) = refuse_shared_proxy(config, new)
    assert "set it to /run/flightmode-proxy" in problem
    assert not refuse_shared_proxy(config, {"ams": BARE})
    assert not refuse_shared_proxy(config, {**new, "fra": replace(BARE, release=RELEASE)})


def test_only_a_new_database_node_is_refused_without_landlock() -> None:
    lacking = replace(BARE, lacks_landlock=True)
    (problem,) = planned("ams", lacking).unfit
    assert problem.startswith("has no Landlock")
    assert not planned("wit", lacking).unfit
    assert not planned("ams", replace(done(want("ams")), lacks_landlock=True)).unfit


@pytest.mark.parametrize("failing", ["ss", "id", "nft", "systemctl", "nothing"])
def test_the_guard_fails_with_each_of_its_programs(failing: str) -> None:
    stand_ins = f"""sleep() {{ exit 0; }}; id() {{ echo 990; }}; ss() {{ echo "uid:990 ino:7"; }}
nft() {{ :; }}; systemctl() {{ :; }}; {failing}() {{ return 3; }}
"""
    loop = render_guard_script([5432]).replace("/usr/sbin/nft", "nft")
    ran = subprocess.run(["sh", "-c", stand_ins + loop], capture_output=True, check=False)
    assert ran.returncode == (failing != "nothing")


def test_the_application_is_kept_off_each_port_of_its_machine(toml: Path) -> None:
    files = {each.path.rpartition("/")[2]: each.content for each in describe_node(toml).files}
    for port in (2379, 5432, 6432):
        assert f"SocketBindDeny=tcp:{port}\n".encode() in files[SLICE]
        assert f"sport = :{port}".encode() in files["flightmode-guard.service"]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root may speak as another process")
def test_the_relay_passes_messages_and_sockets_both_ways(tmp_path: Path) -> None:
    old_path, new_path, notify = (str(tmp_path / name) for name in "onp")
    with (
        socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener,
        socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as heir,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd,
        open(os.devnull) as client,
    ):
        listener.bind(old_path)
        listener.listen()
        systemd.bind(notify)
        systemd.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        relay = threading.Thread(target=relay_takeover, args=(old_path, new_path, notify))
        relay.start()
        until_blocking(lambda: os.path.exists(new_path), "the relay listens")
        heir.connect(new_path)
        with listener.accept()[0] as old:
            heir.send(b"G")
            assert old.recv(9) == b"G"
            old.send(b"Y")
            socket.send_fds(old, [b"e" * 60_001], [client.fileno()])
        assert heir.recv(9) == b"Y"
        words, ((*_, sender),), *_ = systemd.recvmsg(99, 99)
        assert words == f"MAINPID={struct.unpack('3i', sender)[0]}".encode()
        state, (number,), *_ = socket.recv_fds(heir, 1 << 17, 1)
        with open(number) as received:
            assert (len(state), os.path.sameopenfile(received.fileno(), client.fileno())) == (
                60_001,
                True,
            )
        assert heir.recv(9) == b""
        relay.join()
