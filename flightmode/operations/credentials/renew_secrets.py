"""Renews every secret that Flightmode owns, on a running cluster.

Each step may be repeated, and a record says which are done.  All secrets share three passes over
the machines: servers accept both values, then clients change, and then servers refuse the old one.

The heartbeat key has no such overlap, and needs none.  A node only suspects a host whose agent and
fence it has heard since its own agent started, and a new key restarts that agent.  Until the
fences have restarted, a dead primary is replaced after `timing.ttl_s`, and not sooner.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final

from flightmode.config import Config
from flightmode.config.app import app_machines
from flightmode.config.cache import cache_clients
from flightmode.config.databases import APP, logins, owner_of, secret_of
from flightmode.errors import (
    FlightmodeError,
    OldSecretWorks,
    PasswordChangeOpen,
    RequestWrong,
    typed,
)
from flightmode.model import cache, staging_site
from flightmode.operations.checks.health import lacks
from flightmode.operations.credentials.app_password import PasswordChange, check_changeable
from flightmode.operations.credentials.certificates import issue
from flightmode.operations.credentials.new_authority import (
    create_authorities,
    forget_old_authorities,
)
from flightmode.operations.credentials.passphrase import PassphraseChange
from flightmode.operations.credentials.passwords import renew_passwords
from flightmode.operations.credentials.refusals import Refusals
from flightmode.operations.credentials.renewal_record import (
    RenewalRecord,
    begin_record,
    load_record,
    write_secret,
)
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.pending_changes import (
    authority_before,
    leave_out,
    nothing_is_unfinished,
)
from flightmode.operations.local.progress import Caution, Report
from flightmode.operations.nodes.reinstall import host_of
from flightmode.operations.rollout.order_keys import OrderKeyChange
from flightmode.operations.rollout.port import Access
from flightmode.operations.rollout.rolling import Planner
from flightmode.operations.rollout.trust_new_ca import trusting
from flightmode.parts.cache.provision.bundle import list_accepted_secrets
from flightmode.parts.cache.provision.plan import RENEW_PROXY
from flightmode.pki import Authority, read_secret
from flightmode.pki.passwords import API_TOKEN, BOTH, HEARTBEAT_KEY, new_secret, old_and_new
from flightmode.provision.apply import carry_out, plan_all
from flightmode.provision.desired import ETCD, Wanted
from flightmode.provision.plan import Plan
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.provision.secret_list import (
    ALL_SECRETS,
    APP_SECRETS,
    RENEWAL_RECORD,
    SSH_LOGIN,
    Secret,
)
from flightmode.provision.step import AppWork, Step
from flightmode.remote.port import Remote

_KEYS: Final = (API_TOKEN, HEARTBEAT_KEY, staging_site.SECRET, cache.SECRET)
_CACHE_CERTIFICATE: Final = f"{cache.DIRECTORY}/tls/peer.pem"
_DISTRUST: Final = "distrust"
_FORGET: Final = "forget passwords"
_RETIRE: Final = "retire"
_PASSPHRASE: Final = "passphrase"
_CHECKS: Final = 3
"""A busy machine may answer a probe too late."""


@dataclass(frozen=True, slots=True)
class RenewalStep:
    """One step of a renewal."""

    name: str
    title: str
    run: Callable[[], Awaitable[object]]


@dataclass(frozen=True, slots=True)
class NotRenewed:
    """An old secret that still works, and what to do about it."""

    text: str
    hint: str


@dataclass(slots=True)
class Renewal:
    """One run of `flightmode secrets renew`.  Creating it changes nothing."""

    here: ClusterDir
    access: Access
    wait_s: float
    report: Report
    clients_are_ready: bool = False
    """The operator says that all clients have the new passwords."""
    record: RenewalRecord = field(init=False)
    is_resumed: bool = field(init=False)

    def __post_init__(self) -> None:
        """Raises FileMissing, FileUnsafe, and what `bundle_of` raises."""
        found = load_record(self._home)
        if found is None:
            Authority.load(self._home / "ca")
        self.is_resumed, self.record = found is not None, found or begin_record(self._home)

    @property
    def began(self) -> str:
        """When the first run of this renewal began, as text."""
        return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(self.record.began_wall_s))

    def list_steps(self) -> list[RenewalStep]:
        """Return the steps that this run takes."""
        return [each for each in self._list_all_steps() if each.name not in self.record.done]

    def list_not_renewed(self) -> list[NotRenewed]:
        """Return what this run leaves out, even if all of its steps succeed."""
        config, found = self.here.config, []
        for role in logins(config):
            if (why := _find_obstacle(config, role)) is not None:
                text = f"The password of {role} stays as it is: {why.message}"
                found.append(NotRenewed(text, why.hint_text))
        if self._waits_for_clients:
            text = (
                "The old passwords of your databases and of the cache still work, because "
                "Flightmode does not run all of their clients. Give those the new URLs, which "
                "`flightmode url` prints"
            )
            found.append(NotRenewed(text, self._command(" --finish")))
        return found

    async def check_ready(self) -> None:
        """Raise unless the cluster is healthy, and every machine takes this directory's files."""
        here = self.here
        nothing_is_unfinished(here, (authority_before(here.path),))
        if lacking := lacks(await self.access.status(here)):
            text = f"the cluster is not healthy: {'; '.join(lacking)}"
            raise RequestWrong(text, hint=f"flightmode status --config {typed(here.path)}")
        for role in logins(here.config):
            if old_and_new(self._home / "secrets", secret_of(role)) is not None:
                text = f"the change of the password of {role} is not finished. Finish it first"
                hint = f"flightmode passwords finish {role} --config {typed(here.path)}"
                raise PasswordChangeOpen(text, hint=hint)
        hosts = [host_of(here, name) for name in here.machines]
        async with self.access.remotes(here, hosts) as remotes:
            await plan_all(here.config, hosts, remotes, None)

    async def run(self) -> list[NotRenewed]:
        """Renew, check the outcome, and return what is not renewed.  May be repeated.

        Raises OldSecretWorks, and what the steps raise.
        """
        if self.is_resumed:
            text = f"This continues the renewal of {self.began}, and repeats no step of it."
            self.report(Caution(text))
        else:
            await self.check_ready()
            # That check has created the secrets that the directory lacked.
            self.record = begin_record(self._home)
            self.record.save(self._home)
        left, is_open = self.list_not_renewed(), self._waits_for_clients
        for step in self.list_steps():
            self.report(step.title)
            try:
                await step.run()
            except FlightmodeError as failure:
                if step.name != _PASSPHRASE:
                    self.report(Caution(f"The renewal has stopped. To go on: {self._command()}"))
                    raise
                text = f"The renewal of the backups' passphrase is unfinished: {failure.message}"
                left, is_open = [*left, NotRenewed(text, self._command())], True
            else:
                self._note_done(step.name)
        await self._check_refusals()
        if not is_open:
            (self._home / RENEWAL_RECORD).unlink()
        return left

    def _list_all_steps(self) -> Iterator[RenewalStep]:
        here, access, wait_s, report = self.here, self.access, self.wait_s, self.report
        title = "make every machine accept new certificates and passwords beside the old ones"
        yield RenewalStep("trust", title, self._accept_both)
        files = ", ".join(f"secrets/{name}" for name in _KEYS if name in self.record.old)
        title = f"give every machine new certificates and passwords, and renew {files}"
        yield RenewalStep("use", title, self._use_new)
        retires = "refuse the old passwords of your databases and of the cache"
        title = "give Flightmode's own roles new passwords, stop trusting the old authorities, "
        title += "and restart PostgreSQL with one switchover"
        title += "" if self._waits_for_clients else f"; {retires}"
        yield RenewalStep(_DISTRUST, title, self._refuse_old)
        orders = OrderKeyChange(here, report, access.remotes, access.sign_records_again)
        yield RenewalStep("orders", "renew the key that signs orders", orders.renew_key)
        if _DISTRUST in self.record.done and not self._waits_for_clients:
            yield RenewalStep(_RETIRE, retires, self._retire_passwords)
        if here.config.backup.kind is not None:
            title = "take a full backup with a new passphrase, and go on with that one"
            renewal = PassphraseChange(here, access, self.record, wait_s, report)
            yield RenewalStep(_PASSPHRASE, title, renewal.run)

    async def _accept_both(self) -> None:
        await self._do_once("authorities", self._write_both)
        # The cache's proxies must get their certificates before their CAs (daemon/cache_proxy.py).
        await self._roll_hosts(lambda host: _spare_unit(trusting(host), cache.PROXY, "/ca.crt"))
        for change in self._list_changes():
            await change.check_both_accepted()

    async def _write_both(self) -> None:
        for change in self._list_changes():
            await change.write_both()
        if cache.SECRET in self.record.old:
            accepted = dict.fromkeys((*list_accepted_secrets(self._home), self.record.cache_secret))
            write_secret(self._home, cache.SECRET + BOTH, "".join(f"{x}\n" for x in accepted))
        await asyncio.to_thread(create_authorities, self.here, self.record)

    async def _use_new(self) -> None:
        await self._do_once("new values", self._write_new)
        await self._do_once("cache's proxies", self._renew_cache_proxies)
        # etcd reads its own certificate at each handshake.  And while the heartbeat keys differ,
        # no promise would bridge an election among its members.
        await self._roll_hosts(lambda host: _spare_unit(host, ETCD, "/node.crt", "/node.key"))
        for change in self._list_changes():
            await change.set_on_role()

    async def _write_new(self) -> None:
        leave_out(self.here.path, ())
        issue(self.here)
        for name in _KEYS:
            old = self.record.old.get(name)
            if old is not None and read_secret(self._home / "secrets", name) == old:
                new = self.record.cache_secret if name == cache.SECRET else new_secret()
                write_secret(self._home, name, f"{new}\n")
        for change in self._list_changes():
            await change.write_new()

    async def _renew_cache_proxies(self) -> None:
        """They must trust the new CA before the first server shows a certificate from it."""
        hosts = [host_of(self.here, name) for name in cache_clients(self.here.config)]
        async with self.access.remotes(self.here, hosts) as remotes:
            for host in hosts:
                files = tuple(each for each in host.files if each.path == _CACHE_CERTIFICATE)
                steps = (Step(f"write {_CACHE_CERTIFICATE}", files=files), RENEW_PROXY)
                await carry_out([Plan(host.name, (), steps)], remotes, NOTHING_NEW, self.report)

    async def _refuse_old(self) -> None:
        async def planner(hosts: list[Wanted], remotes: Mapping[str, Remote]) -> list[Plan]:
            plans = await plan_all(self.here.config, hosts, remotes, None, fence_too=True)
            return [replace(each, app=AppWork.NOTHING) for each in plans]

        forget_old_authorities(self._home)
        await self._do_once("roles", self._renew_roles)
        if not self._waits_for_clients:
            await self._do_once(_FORGET, self._forget_passwords)
        await self._roll(planner, primary_last=True)
        if _FORGET in self.record.done:
            await self._do_once(_RETIRE, self._check_passwords)

    async def _renew_roles(self) -> None:
        await renew_passwords(self.here, self.access, wait_s=self.wait_s, report=self.report)

    async def _retire_passwords(self) -> None:
        await self._do_once(_FORGET, self._forget_passwords)
        await self._roll(partial(plan_all, self.here.config, release=None))
        await self._check_passwords()

    async def _forget_passwords(self) -> None:
        if cache.SECRET in self.record.old:
            # An empty file replaces the machines' copies.  A missing one would leave them.
            write_secret(self._home, cache.SECRET + BOTH, "")
        for change in self._list_changes():
            await change.forget_old()

    async def _check_passwords(self) -> None:
        for change in self._list_changes():
            await change.check_refused(self.record.old.get(secret_of(change.role)))

    async def _do_once(self, name: str, work: Callable[[], Awaitable[None]]) -> None:
        """New files after an interruption would restart the machines that are done."""
        if name not in self.record.done:
            await work()
            self._note_done(name)

    def _note_done(self, name: str) -> None:
        self.record.done.append(name)
        self.record.save(self._home)

    async def _check_refusals(self) -> None:
        self.report("check that the old secrets are refused")
        with_cache = _RETIRE in self.record.done and cache.SECRET in self.record.old
        refusals = Refusals(self.here, self.access, self.record, with_cache)
        for _ in range(_CHECKS):
            if not (problems := await refusals.find_problems()):
                return
        text = "\n  ".join(("nothing shows yet that all old secrets are refused:", *problems))
        hint = f"flightmode provision --config {typed(self.here.path)}"
        raise OldSecretWorks(f"{text}\nRun `provision`, and then this command again.", hint=hint)

    async def _roll_hosts(self, adapt: Callable[[Wanted], Wanted]) -> None:
        async def planner(hosts: list[Wanted], remotes: Mapping[str, Remote]) -> list[Plan]:
            return await plan_all(self.here.config, [*map(adapt, hosts)], remotes, None)

        await self._roll(planner)

    async def _roll(self, planner: Planner, *, primary_last: bool = False) -> None:
        await self.access.roll(
            self.here,
            planner,
            lost=(),
            goes_on=(authority_before(self.here.path),),
            wait_s=self.wait_s,
            report=self.report,
            with_app=True,
            primary_last=primary_last,
        )

    def _list_changes(self) -> list[PasswordChange]:
        config = self.here.config
        roles = (role for role in logins(config) if _find_obstacle(config, role) is None)
        return [PasswordChange(self.here, self.access, x, self.wait_s, self.report) for x in roles]

    @property
    def _waits_for_clients(self) -> bool:
        has_passwords = self.here.config.cache.memory_mb is not None or bool(self._list_changes())
        is_safe = self.clients_are_ready or _runs_all_clients(self.here.config)
        return has_passwords and not is_safe and _FORGET not in self.record.done

    def _command(self, options: str = "") -> str:
        return f"flightmode secrets renew{options} --config {typed(self.here.path)}"

    @property
    def _home(self) -> Path:
        return self.here.path.absolute().parent


def _spare_unit(host: Wanted, unit: str, *endings: str) -> Wanted:
    """Let the files whose paths have these endings change without a restart of `unit`."""
    files = (
        replace(each, restarts=tuple(x for x in each.restarts if x != unit))
        if each.path.endswith(endings)
        else each
        for each in host.files
    )
    return replace(host, files=tuple(files))


def _find_obstacle(config: Config, role: str) -> RequestWrong | None:
    """Return why the proxies can't bridge a change of this role's password, or None."""
    try:
        check_changeable(config, role, direct_clients_may_fail=False)
    except RequestWrong as why:
        return why
    return None


def _runs_all_clients(config: Config) -> bool:
    """Whether flightmode.toml shows no client but the application, which gets its new URLs."""
    machines, owner = app_machines(config), owner_of(config, config.app.database)
    has_others = {*config.provision.apps} - {*machines} or {*logins(config)} - {APP, owner}
    return bool(machines) and not has_others


def list_foreign_secrets(here: ClusterDir) -> list[Secret]:
    """Return the secrets in this directory that only the operator can renew."""
    home, app = here.path.absolute().parent, here.config.app

    def is_here(secret: Secret) -> bool:
        if secret is APP_SECRETS:
            return bool(app.secrets_file or app.staging.secrets_file)
        patterns = (*secret.paths, *(f"secrets/{name}" for name in secret.names))
        return secret is SSH_LOGIN or any(any(home.glob(each)) for each in patterns)

    return [each for each in ALL_SECRETS if each.by_hand and is_here(each)]
