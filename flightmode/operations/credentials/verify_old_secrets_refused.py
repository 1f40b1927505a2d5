"""Checks that the running cluster refuses the secrets from before a renewal.

A dead port refuses everything.  So each old secret is tried together with its successor, which must
get in.
"""

import json
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

from cryptography import x509

from flightmode.heartbeat.datagram import HeartbeatMessage, encode_heartbeat
from flightmode.heartbeat.last_heard import HeartbeatChannel
from flightmode.hooks import load_hooks
from flightmode.model.cluster.member import NodeKind
from flightmode.model.text.printable import escape_unprintable
from flightmode.operations.clients.psql import SuperuserPsql
from flightmode.operations.credentials.hooks import CredentialHooks, SecretTrial
from flightmode.operations.credentials.renewal_record import RenewalRecord
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.nodes.reinstall import load_desired_host
from flightmode.operations.rollout.machine_access_interface import ClusterAccess
from flightmode.pki import CertificateAuthority, app_certificates, read_secret
from flightmode.pki.passwords import API_TOKEN, HEARTBEAT_KEY
from flightmode.postgres.sql import scram_verifier
from flightmode.postgres.system.password_files import OWN
from flightmode.provision.apply import plan_all_hosts
from flightmode.provision.databases import database_sql
from flightmode.provision.plan import FENCE_RESTART
from flightmode.provision.service_probes import service_login_probe
from flightmode.provision.service_probes.service_login_probe import LoginProbe, PortProtocol

OWNER_S_PATH: Final = "/deeds"
"""A GET of the API that no stranger may ask for."""
_HANGS_UP_S: Final = 3.0
"""An agent looks ten times a second, and drops any silent connection after 5 s."""


@dataclass(frozen=True, slots=True)
class OldSecretChecks:
    """The checks after one renewal.  They raise HostUnreachable and related errors."""

    cluster_dir: ClusterDir
    access: ClusterAccess
    record: RenewalRecord
    with_cache: bool
    """False while the cache must still accept its old passwords."""

    async def find_problems(self) -> list[str]:
        """Return a sentence for each old secret that works, or that could not be tried."""
        return [
            *await self._check_installed_files(),
            *await self._check_role_passwords(),
            *await self._try_secrets_at_ports(),
        ]

    async def _check_installed_files(self) -> list[str]:
        """Each machine must have the directory's files, and each fence must have read its key."""
        hosts = [load_desired_host(self.cluster_dir, name) for name in self.cluster_dir.machines]
        async with self.access.connect_to_hosts(self.cluster_dir, hosts) as remotes:
            plans = await plan_all_hosts(self.cluster_dir.config, hosts, remotes, None, fence_too=True)
        return [
            f"{plan.name} has yet to {step.title}"
            for plan in plans
            for step in plan.steps
            if step.files or step.title == FENCE_RESTART
        ]

    async def _check_role_passwords(self) -> list[str]:
        primary = str((await self.access.fetch_status(self.cluster_dir)).writes)
        if primary not in self.cluster_dir.config.nodes:
            return ["no node is the primary, so the passwords of Flightmode's roles are unknown"]
        async with self.access.connect_to_hosts(
            self.cluster_dir, [load_desired_host(self.cluster_dir, primary)]
        ) as remotes:
            server = SuperuserPsql(self.cluster_dir.config, primary, remotes[primary])
            said = await server.query_json("roles", database_sql.inventory_query([*OWN], []))
        verifiers = {role: said["roles"].get(role, {}).get("verifier") for role in OWN}
        return [
            f"the role {role} does not have a new password"
            for role, name in OWN.items()
            if scram_verifier.matches_password(verifiers[role], self.record.old[name])
            or not scram_verifier.matches_password(verifiers[role], self._read_secret(name))
        ]

    async def _try_secrets_at_ports(self) -> list[str]:
        """Two nodes try all others, because a node behind NAT may not reach its own address."""
        nodes, found = self.cluster_dir.config.nodes, list[str | None]()
        for source in [name for name in nodes if nodes[name].kind is NodeKind.DATABASE][:2]:
            trials = [x for name in nodes if name != source for x in self.list_trials(source, name)]
            probes = service_login_probe.encode_probes([x for each in trials for x in (each.old, each.new)])
            async with self.access.connect_to_hosts(
                self.cluster_dir, [load_desired_host(self.cluster_dir, source)]
            ) as remotes:
                ran = await remotes[source].run(service_login_probe.COMMAND, stdin=probes)
            if ran.status != 0:
                why = (ran.err.strip().splitlines() or ["no answer"])[-1]
                found.append(f"{source} could not try the old secrets: {escape_unprintable(why)}")
                continue
            answers = json.loads(ran.out)
            pairs = zip(trials, answers[::2], answers[1::2], strict=True)
            found += [trial.find_problem(old, new) for trial, old, new in pairs]
        return list(dict.fromkeys(filter(None, found)))

    def list_trials(self, source: str, target: str) -> Iterator[SecretTrial]:
        """Yield what the node `source` tries at the node `target`."""
        home, node = self.cluster_dir.home, self.cluster_dir.config.nodes[target]
        authority, tls = CertificateAuthority.load(home / "ca"), home / "nodes" / source / "tls"
        trusted = (authority.pem + app_certificates.load_or_create_apps_ca(home).pem).decode()
        own = (tls / "node.crt").read_text() + (tls / "node.key").read_text()
        api = LoginProbe(PortProtocol.HTTP, node.host, node.api_port, _render_http_get(OWNER_S_PATH), trusted, own)
        etcd = replace(api, port=node.etcd_client_port, request=_render_http_get("/version"))
        certificate = x509.load_pem_x509_certificate(self.record.operator[0].encode())
        # After `regain` and half a `certs renew`, the directory has no old certificate.
        if certificate.issuer != authority.certificate.subject:
            for place, new in ((f"the API of {target}", api), (f"etcd on {target}", etcd)):
                old = replace(new, identity="".join(self.record.operator))
                yield SecretTrial("certificate", place, old, new)
        if API_TOKEN in self.record.old:
            tokens = (self.record.old[API_TOKEN], self._read_secret(API_TOKEN))
            old, new = (replace(api, identity="", request=_render_http_get(OWNER_S_PATH, x)) for x in tokens)
            # A witness of an older release keeps the old token, and never gets the new one.
            gets_new = self.cluster_dir.config.api.token and node.kind is NodeKind.DATABASE
            yield SecretTrial("token", f"the API of {target}", old, new if gets_new else api)
        keys = (self.record.old[HEARTBEAT_KEY], self._read_secret(HEARTBEAT_KEY))
        beat = LoginProbe(PortProtocol.HEARTBEAT, node.host, node.heartbeat_port, "", within_s=_HANGS_UP_S)
        old, new = (replace(beat, request=_sign_probe_heartbeat(key)) for key in keys)
        yield SecretTrial("heartbeat key", f"the agent of {target}", old, new)
        for part in load_hooks(CredentialHooks, self.cluster_dir.config):
            yield from part.list_trials(self, source, target, trusted)

    def _read_secret(self, name: str) -> str:
        return read_secret(self.cluster_dir.home / "secrets", name)


def _render_http_get(path: str, token: str = "") -> str:
    bearer = f"Authorization: Bearer {token}\r\n" if token else ""
    return f"GET {path} HTTP/1.1\r\nHost: localhost\r\n{bearer}Connection: close\r\n\r\n"


def _sign_probe_heartbeat(key: str) -> str:
    """No node has an empty name, so this heartbeat is a sign of nobody's life."""
    return encode_heartbeat(HeartbeatMessage("", HeartbeatChannel.AGENT_TCP, 0.0, 1), key.encode()).decode() + "\n"
