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
from flightmode.config.databases import APP, logins, secret_of
from flightmode.errors import PasswordNotChanged, RequestWrong, typed
from flightmode.model.member import NodeKind
from flightmode.operations.checks.health import lacks
from flightmode.operations.clients.psql import Superuser
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.pending_changes import nothing_is_unfinished
from flightmode.operations.local.progress import Caution, Report
from flightmode.operations.rollout.port import Access
from flightmode.pki.files import write_private
from flightmode.pki.password_changes import note_change
from flightmode.pki.passwords import BOTH, new_secret, old_and_new
from flightmode.postgres.sql import scram_verifier
from flightmode.provision import database_sql
from flightmode.provision.apply import plan_all
from flightmode.provision.bundle import bundle_of
from flightmode.provision.desired import Wanted
from flightmode.provision.logins import password_of
from flightmode.provision.parts import wanted
from flightmode.provision.service_check import ACCEPTED, REFUSED, login_test


def check_changeable(config: Config, role: str, *, direct_clients_may_fail: bool) -> None:
    """Raise RequestWrong if the proxies can't bridge a change for every client of the role."""
    proxy, hint = config.proxy, "flightmode passwords change --help"
    if role not in logins(config):
        text = f"Flightmode keeps no password for {role!r}; choose from: "
        raise RequestWrong(text + ", ".join(logins(config)), hint=hint)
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
        raise RequestWrong(text, hint=f"flightmode passwords change {role} --direct-clients-fail")


@dataclass(frozen=True, slots=True)
class PasswordChange:
    """The change of one role's password.

    Its methods raise RequestWrong if the cluster is not healthy, PasswordNotChanged, and what
    `Access.roll` raises.
    """

    here: ClusterDir
    access: Access
    role: str
    wait_s: float
    report: Report

    async def begin(self) -> None:
        """Give the role a new password, or continue a change.  The old password stays valid."""
        nothing_is_unfinished(self.here)
        if await self.write_both():
            await self._roll("making every proxy accept both passwords")
            await self.check_both_accepted()
        else:
            text = "This continues an earlier change, and makes no further password. For another"
            self.report(
                Caution(f"{text} one, run `flightmode passwords finish {self.role}` first.")
            )
        await self._switch()
        await self.check_both_accepted()

    async def finish(self) -> None:
        """Make the old password invalid.  Clients that are connected stay."""
        nothing_is_unfinished(self.here)
        current = self._read_current()
        both = old_and_new(self._secrets, self._name)
        if not (self._secrets / (self._name + BOTH)).exists() or (both and current == both[0]):
            text = f"{self.role} has no new password yet"
            raise RequestWrong(text, hint=self._again)
        if both is not None:
            # `begin` may have been interrupted before every machine had the new password.
            await self._switch()
        await self.forget_old()
        await self._roll("making every proxy refuse the old password")
        await self.check_refused(None if both is None else both[0])

    async def check_refused(self, old: str | None) -> None:
        """Raise PasswordNotChanged unless every proxy accepts the new password, and not `old`."""
        await self._proxies_answer(self._read_current(), ACCEPTED, "the new password")
        if old is not None:
            await self._proxies_answer(old, REFUSED, "the old password")

    async def write_both(self) -> bool:
        """Put a new password beside the old one.  False: the change is already past this step."""
        current = self._read_current()
        old, new = old_and_new(self._secrets, self._name) or (current, new_secret())
        if current != old:
            return False
        if not await self._role_has(old):
            text = f"the role {self.role} does not have the password in secrets/{self._name}"
            raise self._failure(f"{text}. Nothing was changed")
        await self._write(self._name + BOTH, f"{old}\n{new}\n")
        return True

    async def check_both_accepted(self) -> None:
        """Raise PasswordNotChanged unless every proxy accepts all valid passwords."""
        both = old_and_new(self._secrets, self._name) or ()
        for password, which in zip(both, ("old", "new"), strict=False):
            await self._proxies_answer(password, ACCEPTED, f"the {which} password")

    async def write_new(self) -> None:
        """Make the new password the one that the machines get."""
        if (both := old_and_new(self._secrets, self._name)) is not None:
            await self._write(self._name, f"{both[1]}\n")

    async def set_on_role(self) -> None:
        """Give the role the new password, once all machines have it."""
        new = self._read_current()
        if not await self._role_has(new, set_it=True):
            raise self._failure(f"the role {self.role} did not keep its new password")
        await self._proxies_answer(new, ACCEPTED, "the new password")

    async def forget_old(self) -> None:
        """An empty file replaces the machines' copies.  A missing one would leave them."""
        await self._write(self._name + BOTH, "")

    async def _switch(self) -> None:
        await self.write_new()
        await self._roll("installing the new password", with_app=True)
        await self.set_on_role()

    def _read_current(self) -> str:
        return password_of(self._secrets.parent, self.role)

    async def _role_has(self, password: str, *, set_it: bool = False) -> bool:
        status = await self.access.status(self.here)
        if lacking := lacks(status):
            text = f"the cluster is not healthy: {'; '.join(lacking)}"
            raise RequestWrong(text, hint=f"flightmode status --config {typed(self.here.path)}")
        primary, role = str(status["writes"]), self.role
        async with self.access.remotes(self.here, [self._host(primary)]) as remotes:
            server = Superuser(self.here.config, primary, remotes[primary])

            async def has() -> bool:
                said = await server.read("roles", database_sql.roles_and_databases([role], []))
                return scram_verifier.is_of(said["roles"].get(role, {}).get("verifier"), password)

            if set_it and not await has():
                script = database_sql.set_password(role, password)
                await server.run(f"set the password of {role}", script)
            return await has()

    async def _proxies_answer(self, password: str, expected: str, which: str) -> None:
        """Log in to every proxy.  A proxy of an older release knows only one password."""
        hosts = [host for host in map(self._host, self.here.machines) if host.has_proxy]
        command = login_test(self.here.config, self.role)
        async with self.access.remotes(self.here, hosts) as remotes:
            for name, remote in remotes.items():
                ran = await remote.run(command, stdin=password.encode())
                said = ran.out.strip()
                if said == expected:
                    continue
                text = f"the proxy on {name} has {said} {which}. Run `flightmode upgrade` if it "
                text += "is of an older release"
                if said not in (ACCEPTED, REFUSED):
                    why = (ran.err.strip().splitlines() or ["no answer"])[-1]
                    text = f"could not test {which} at the proxy on {name}: {why}"
                raise self._failure(text)

    async def _roll(self, words: str, *, with_app: bool = False) -> None:
        self.report(words)
        planner = partial(plan_all, self.here.config, release=None)
        await self.access.roll(
            self.here,
            planner,
            lost=(),
            goes_on=(),
            wait_s=self.wait_s,
            report=self.report,
            with_app=with_app,
        )

    async def _write(self, name: str, text: str) -> None:
        """Write a file of secrets/.  Database nodes have their own copies of `app`."""
        path = self._secrets / name
        if not path.exists() or path.read_text() != text:
            await asyncio.to_thread(note_change, self._secrets, name)
        await asyncio.to_thread(write_private, path, text)
        for node, each in self.here.config.nodes.items():
            if name == APP and each.kind is NodeKind.DATABASE:
                copy = self._secrets.parent / "nodes" / node / "secrets" / name
                await asyncio.to_thread(write_private, copy, text)

    def _host(self, name: str) -> Wanted:
        config = self.here.config
        return wanted(config, name, bundle_of(config, self.here.path.absolute(), name))

    def _failure(self, text: str) -> PasswordNotChanged:
        return PasswordNotChanged(text, hint=self._again)

    @property
    def _again(self) -> str:
        return f"flightmode passwords change {self.role} --config {typed(self.here.path)}"

    @property
    def _secrets(self) -> Path:
        return self.here.path.absolute().parent / "secrets"

    @property
    def _name(self) -> str:
        return secret_of(self.role)
