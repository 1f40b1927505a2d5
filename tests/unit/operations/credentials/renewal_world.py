"""Fake machines that keep their files, and treat secrets as those files say."""

import hashlib
import json
import re
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import cache
from typing import Any

from cryptography import x509

from flightmode.backups.pgbackrest.ancestry import dump_ancestry, encrypt_old_passphrase
from flightmode.backups.rules.stanzas import new_cluster_ancestry
from flightmode.config.rules.database_owner_rules import password_file_name
from flightmode.model.app.cache import DIRECTORY
from flightmode.model.backups.stanza import ClusterOrigin
from flightmode.operations.clients.submit_and_await_request import OperatorRequest
from flightmode.operations.credentials.rotate_backup_passphrase import WORKER
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.rollout.machine_access_interface import Planner
from flightmode.pki.password_change_log import CHANGES
from flightmode.postgres.sql import scram_verifier
from flightmode.postgres.system.password_files import OWN
from flightmode.provision.desired.desired_state import ETC, DesiredHost
from flightmode.provision.service_probes import service_login_probe
from flightmode.remote.port import RemoteCommandResult, RemoteHost
from tests.unit.operations.credentials.full_directory import list_hosts
from tests.unit.operations.fake_cluster import Machine, World

_read_certificates = cache(x509.load_pem_x509_certificates)


@dataclass
class RenewalWorld(World):
    """After each machine's turn, it asserts that all machines still get in at all others."""

    verifiers: dict[str, str] = field(default_factory=dict)
    answers: dict[str, tuple[str, str]] = field(
        default_factory=lambda: {
            "http": ("HTTP/1.1 403 Forbidden", "HTTP/1.1 200 OK"),
            "cache": ("-WRONGPASS invalid", "+OK"),
            "heartbeat": ("closed", "silent"),
        }
    )
    """What each protocol answers to an old secret and to a new one."""
    worker_fails: str = ""
    probes: list[dict[str, Any]] = field(default_factory=list)
    switchovers: int = 0
    passes: list[set[str]] = field(default_factory=list)
    """The units that read a file which that pass has written."""
    heartbeats: list[tuple[int, str]] = field(default_factory=list)
    """After each turn: how many heartbeat keys the nodes have, and the primary's list of changes."""

    def install(self, here: ClusterDir) -> None:
        """Provision the machines."""
        for host in list_hosts(here):
            self._keep_files(host, [*host.files], with_app=True)
        self._set_own_passwords()
        self.verifiers["app"] = scram_verifier.make_verifier(self.read_secret("ams", "app"))

    def read_secret(self, machine: str, name: str) -> str:
        return self.written[machine].get(f"{ETC}/secrets/{name}", b"").decode().strip()

    async def submit_request(self, here: ClusterDir, wish: OperatorRequest) -> None:
        self._set_own_passwords()

    @asynccontextmanager
    async def connect_to_hosts(
        self, here: ClusterDir, hosts: Sequence[DesiredHost]
    ) -> AsyncIterator[Mapping[str, RemoteHost]]:
        async with super().connect_to_hosts(here, hosts):
            yield {host.name: _Machine(self, host) for host in hosts}

    async def roll_out(self, here: ClusterDir, planner: Planner, *_: object, **options: Any) -> int:
        self.passes.append(set())
        with_app = bool(options.get("with_app") or not options.get("goes_on"))
        self.switchovers += options.get("primary_last", False)
        hosts = {each.name: each for each in list_hosts(here)}
        for name in ("wit", "fra", "ams", "web"):
            async with self.connect_to_hosts(here, [hosts[name]]) as remotes:
                (plan,) = await planner([hosts[name]], remotes)
            files = [file for step in plan.steps for file in step.files]
            self.passes[-1] |= {unit for file in files for unit in file.restarts}
            self._keep_files(hosts[name], files, with_app=with_app)
            self._check_certificates()
            self._check_cache()
            self.heartbeats.append(
                (
                    len({self.read_secret(x, "heartbeat") for x in ("wit", "fra", "ams")}),
                    self.read_secret("ams", CHANGES),
                )
            )
            self.note(f"turn {len(self.told)}")
        return 0

    def _keep_files(self, host: DesiredHost, files: Sequence[Any], *, with_app: bool) -> None:
        self.written.setdefault(host.name, {}).update({x.path: x.content for x in files})
        if with_app and host.app_files:
            self.written[host.name] |= {each.path: each.content for each in host.app_files}

    def _set_own_passwords(self) -> None:
        for role, name in OWN.items():
            self.verifiers[role] = scram_verifier.make_verifier(self.read_secret("ams", name))

    def _check_certificates(self) -> None:
        """Each node trusts the issuer of every certificate, and everybody that of the nodes'."""

        def list_trusted(machine: str, *names: str) -> set[x509.Name]:
            pem = b"".join(self.written[machine][f"{ETC}/tls/{name}"] for name in names)
            return {each.subject for each in _read_certificates(pem)}

        for files in self.written.values():
            for path, content in files.items():
                if path.endswith(("/node.crt", "/client.crt", "/peer.pem")):
                    issuer = _read_certificates(content)[0].issuer
                    for node in ("wit", "fra", "ams"):
                        assert issuer in list_trusted(node, "ca.crt", "apps.crt"), (node, path)
                    if path.endswith("/node.crt"):
                        assert issuer in list_trusted("web", "ca.crt"), path

    def _check_cache(self) -> None:
        """Every server and Sentinel accepts the passwords that anybody has for it."""
        everything = b"\n".join(
            b"%b %b" % (path.encode(), content) for files in self.written.values() for path, content in files.items()
        )
        text = everything.decode(errors="replace")
        uses = {
            "server.conf": r"(?:masterauth|auth-pass cache|redis://\w*)[ :](\w{48})",
            "sentinel.conf": r"(?:sentinel-pass|relay\.password) (\w{48})",
        }
        for name, pattern in uses.items():
            used = {hashlib.sha256(x.encode()).hexdigest() for x in re.findall(pattern, text)}
            assert len(used) >= 2
            for files in self.written.values():
                if (conf := files.get(f"{DIRECTORY}/{name}")) is not None:
                    assert used <= set(re.findall(r"#(\w{64})", conf.decode())), name


@dataclass
class _Machine(Machine):
    world: RenewalWorld

    async def run(self, command: str, *, stdin: bytes | None = None, within_s: float = 600.0) -> RemoteCommandResult:
        world, name, given = self.world, self.host.name, (stdin or b"").decode()
        if command == service_login_probe.COMMAND:
            world.probes += (probes := json.loads(given))
            answers = [world.answers[x["protocol"]][at % 2] for at, x in enumerate(probes)]
            return RemoteCommandResult(0, json.dumps(answers), "")
        if WORKER in command:
            return self._work(json.loads(given))
        if changed := re.search(r"SCRAM-SHA-256\$\d+:[\w+/=$:]+", given):
            world.verifiers["app"] = changed[0]
            return RemoteCommandResult(0, "", "")
        if "verifier" in given:
            roles = {role: {"verifier": each} for role, each in world.verifiers.items()}
            return RemoteCommandResult(0, json.dumps({"roles": roles}), "")
        if "psycopg.connect(password=sys.stdin" in command:
            known = (world.read_secret(name, password_file_name("app") + end) for end in ("", ".both"))
            return RemoteCommandResult(0, "accepted" if given in " ".join(known).split() else "refused", "")
        if "fsync" in command:
            world.facts[name] = "".join(map(self._describe, (*self.host.files, *self.host.app_files)))
            world.facts[name] += "release /opt/flightmode/0.1.0\n" * (name not in world.alive)
        return await super().run(command, stdin=stdin)

    def _describe(self, file: Any) -> str:
        content = self.world.written[self.host.name].get(file.path)
        if content is None:
            return ""
        digest = hashlib.sha256(content).hexdigest()
        return f"held {file.owned.mode:o} {file.owned.owner} {digest} {file.path}\n"

    def _work(self, request: dict[str, Any]) -> RemoteCommandResult:
        if request["step"] == self.world.worker_fails:
            return RemoteCommandResult(1, "", "the backup storage did not answer")
        self.world.note(request["step"])
        if request["step"] != "prepare":
            return RemoteCommandResult(0, "", "")
        old = self.world.read_secret(self.host.name, "backup-passphrase")
        first, birth = new_cluster_ancestry((ClusterOrigin("main"),), request["began_wall_s"], 0.0, None)
        birth = replace(birth, sealed_passphrase=encrypt_old_passphrase(old, request["passphrase"]))
        return RemoteCommandResult(0, dump_ancestry((first, birth)), "")
