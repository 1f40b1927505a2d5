"""Changes the password of `app`, or of another owner, without an error for clients of a proxy.

PostgreSQL keeps one password for a role, so the proxies bridge the change:

1. Every proxy accepts both passwords from clients, and tries both on the server.
2. The password files, the application's environment and the role get the new password.
3. When the operator says so, the proxies stop accepting the old one.

The files in secrets/ record how far a change is.  So every step may be repeated, and a failover or
a `provision` in between does no harm.
"""

import asyncio
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from flightmode.config import Config
from flightmode.config.rules.database_owner_rules import app_login_roles, password_file_name
from flightmode.errors import PasswordNotChanged, RequestWrong
from flightmode.model.app.app_role import APP
from flightmode.model.cluster.member import NodeKind
from flightmode.operations.checks.cluster_health import list_health_problems
from flightmode.operations.clients.psql import SuperuserPsql
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.operations.local.unfinished_node_replacements import require_nothing_pending
from flightmode.operations.rollout.machine_access_interface import ClusterAccess
from flightmode.pki.password_change_log import record_password_change
from flightmode.pki.passwords import BOTH, generate_secret, read_old_and_new_password
from flightmode.pki.private_files import write_private
from flightmode.postgres.sql import scram_verifier
from flightmode.provision.apply import plan_all_hosts
from flightmode.provision.credentials.app_login_passwords import read_or_create_password
from flightmode.provision.databases import database_sql
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.host_file_bundle import load_host_bundle
from flightmode.provision.service_probes.service_health_scripts import login_test_command
from flightmode.provision.service_probes.try_proxy_login import ACCEPTED, REFUSED
from flightmode.shell_template import sh


def check_changeable(config: Config, role: str, *, direct_clients_may_fail: bool) -> None:
    """Raise RequestWrong if the proxies can't bridge a change for every client of the role."""
    proxy, hint = config.proxy, "flightmode passwords change --help"
    if role not in app_login_roles(config):
        text = f"Flightmode keeps no password for {role!r}; choose from: "
        raise RequestWrong(text + ", ".join(app_login_roles(config)), hint=hint)
    own = [name for name, pool in proxy.databases.items() if pool.user == role and pool.secret_file]
    if proxy.users_file is not None or own:
        key = f"proxy.databases.{own[0]}.secret_file" if own else "proxy.users_file"
        text = f"the proxies read the password from {key}, which only you can change"
        raise RequestWrong(text, hint=hint)
    if proxy.proxy_protocol:
        text = "with proxy.proxy_protocol, Flightmode can't test a login to the proxies"
        raise RequestWrong(text, hint=hint)
    if config.postgres.hba and not direct_clients_may_fail:
        text = "postgres.hba admits clients that use no proxy. Their logins would fail until "
        text += "they have the new password"
        raise RequestWrong(text, hint=sh(t"flightmode passwords change {role} --direct-clients-fail"))


@dataclass(frozen=True, slots=True)
class PasswordChange:
    """The change of one role's password.

    Its methods raise RequestWrong if the cluster is not healthy, PasswordNotChanged, and what
    `ClusterAccess.roll_out` raises.
    """

    cluster_dir: ClusterDir
    access: ClusterAccess
    role: str
    wait_s: float
    report: Report

    async def begin(self) -> None:
        """Give the role a new password, or continue a change.  The old password stays valid."""
        require_nothing_pending(self.cluster_dir)
        if await self.write_old_and_new():
            await self._roll_out("making every proxy accept both passwords")
            await self.check_both_accepted()
        else:
            text = "This continues an earlier change, and makes no further password. For another"
            self.report(Caution(f"{text} one, run `{sh(t'flightmode passwords finish {self.role}')}` first."))
        await self._switch_to_new()
        await self.check_both_accepted()

    async def finish(self) -> None:
        """Make the old password invalid.  Clients that are connected stay."""
        require_nothing_pending(self.cluster_dir)
        current = self._read_current()
        both = read_old_and_new_password(self._secrets_dir, self._secret_name)
        if not (self._secrets_dir / (self._secret_name + BOTH)).exists() or (both and current == both[0]):
            text = f"{self.role} has no new password yet"
            raise RequestWrong(text, hint=self._retry_command)
        if both is not None:
            # `begin` may have been interrupted before every machine had the new password.
            await self._switch_to_new()
        await self.forget_old()
        await self._roll_out("making every proxy refuse the old password")
        await self.check_old_refused(None if both is None else both[0])

    async def check_old_refused(self, old: str | None) -> None:
        """Raise PasswordNotChanged unless every proxy accepts the new password, and not `old`."""
        await self._check_proxy_logins(self._read_current(), ACCEPTED, "the new password")
        if old is not None:
            await self._check_proxy_logins(old, REFUSED, "the old password")

    async def write_old_and_new(self) -> bool:
        """Put a new password beside the old one.  False: the change is already past this step."""
        current = self._read_current()
        old, new = read_old_and_new_password(self._secrets_dir, self._secret_name) or (current, generate_secret())
        if current != old:
            return False
        if not await self._role_has_password(old):
            text = f"the role {self.role} does not have the password in secrets/{self._secret_name}"
            raise PasswordNotChanged(text, hint=self._retry_command, changed_nothing=True)
        await self._write_secret_file(self._secret_name + BOTH, f"{old}\n{new}\n")
        return True

    async def check_both_accepted(self) -> None:
        """Raise PasswordNotChanged unless every proxy accepts all valid passwords."""
        both = read_old_and_new_password(self._secrets_dir, self._secret_name) or ()
        for password, which in zip(both, ("old", "new"), strict=False):
            await self._check_proxy_logins(password, ACCEPTED, f"the {which} password")

    async def write_new(self) -> None:
        """Make the new password the one that the machines get."""
        if (both := read_old_and_new_password(self._secrets_dir, self._secret_name)) is not None:
            await self._write_secret_file(self._secret_name, f"{both[1]}\n")

    async def set_on_role(self) -> None:
        """Give the role the new password, once all machines have it."""
        new = self._read_current()
        if not await self._role_has_password(new, set_it=True):
            raise self._build_error(f"the role {self.role} did not keep its new password")
        await self._check_proxy_logins(new, ACCEPTED, "the new password")

    async def forget_old(self) -> None:
        """An empty file replaces the machines' copies.  A missing one would leave them."""
        await self._write_secret_file(self._secret_name + BOTH, "")

    async def _switch_to_new(self) -> None:
        await self.write_new()
        await self._roll_out("installing the new password", with_app=True)
        await self.set_on_role()

    def _read_current(self) -> str:
        return read_or_create_password(self._secrets_dir.parent, self.role)

    async def _role_has_password(self, password: str, *, set_it: bool = False) -> bool:
        status = await self.access.fetch_status(self.cluster_dir)
        if lacking := list_health_problems(status):
            text = f"the cluster is not healthy: {'; '.join(lacking)}"
            raise RequestWrong(text, hint=sh(t"flightmode status --config {self.cluster_dir.path}"))
        primary, role = str(status.writes), self.role
        async with self.access.connect_to_hosts(self.cluster_dir, [self._desired_host(primary)]) as remotes:
            server = SuperuserPsql(self.cluster_dir.config, primary, remotes[primary])

            async def has() -> bool:
                said = await server.query_json("roles", database_sql.inventory_query([role], []))
                return scram_verifier.matches_password(said["roles"].get(role, {}).get("verifier"), password)

            if set_it and not await has():
                script = database_sql.set_password(role, password)
                await server.run_script(f"set the password of {role}", script)
            return await has()

    async def _check_proxy_logins(self, password: str, expected: str, which: str) -> None:
        """Log in to every proxy."""
        hosts = [host for host in map(self._desired_host, self.cluster_dir.machines) if host.has_proxy]
        command = login_test_command(self.cluster_dir.config, self.role)
        async with self.access.connect_to_hosts(self.cluster_dir, hosts) as remotes:
            for name, remote in remotes.items():
                ran = await remote.run(command, stdin=password.encode())
                said = ran.out.strip()
                if said == expected:
                    continue
                text = f"the proxy on {name} has {said} {which}"
                if said not in (ACCEPTED, REFUSED):
                    why = (ran.err.strip().splitlines() or ["no answer"])[-1]
                    text = f"could not test {which} at the proxy on {name}: {why}"
                raise self._build_error(text)

    async def _roll_out(self, words: str, *, with_app: bool = False) -> None:
        self.report(words)
        planner = partial(plan_all_hosts, self.cluster_dir.config, release=None)
        await self.access.roll_out(
            self.cluster_dir, planner, lost=(), goes_on=(), wait_s=self.wait_s, report=self.report, with_app=with_app
        )

    async def _write_secret_file(self, name: str, text: str) -> None:
        """Write a file of secrets/.  Database nodes have their own copies of `app`."""
        path = self._secrets_dir / name
        if not path.exists() or path.read_text() != text:
            await asyncio.to_thread(record_password_change, self._secrets_dir, name)
        await asyncio.to_thread(write_private, path, text)
        for node, each in self.cluster_dir.config.nodes.items():
            if name == APP and each.kind is NodeKind.DATABASE:
                copy = self._secrets_dir.parent / "nodes" / node / "secrets" / name
                await asyncio.to_thread(write_private, copy, text)

    def _desired_host(self, name: str) -> DesiredHost:
        config = self.cluster_dir.config
        return build_desired_host(config, name, load_host_bundle(config, self.cluster_dir.path.absolute(), name))

    def _build_error(self, text: str) -> PasswordNotChanged:
        return PasswordNotChanged(text, hint=self._retry_command)

    @property
    def _retry_command(self) -> str:
        return sh(t"flightmode passwords change {self.role} --config {self.cluster_dir.path}")

    @property
    def _secrets_dir(self) -> Path:
        return self.cluster_dir.home / "secrets"

    @property
    def _secret_name(self) -> str:
        return password_file_name(self.role)
