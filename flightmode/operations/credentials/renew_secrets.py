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
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.app_machine_selection import app_machines
from flightmode.config.rules.database_owner_rules import app_login_roles, database_owner, password_file_name
from flightmode.errors import FlightmodeError, OldSecretWorks, PasswordChangeOpen, RequestWrong
from flightmode.hooks import load_all_hooks
from flightmode.model.app import cache
from flightmode.model.app.app_role import APP
from flightmode.model.web import staging_site
from flightmode.operations.checks.cluster_health import list_health_problems
from flightmode.operations.credentials.hooks import CredentialHooks
from flightmode.operations.credentials.new_authority import create_authorities, forget_old_authorities
from flightmode.operations.credentials.renew_certificates import issue_certificates
from flightmode.operations.credentials.renewal_record import RenewalRecord, begin_record, load_record, write_secret
from flightmode.operations.credentials.rotate_app_password import PasswordChange, check_changeable
from flightmode.operations.credentials.rotate_backup_passphrase import PassphraseChange
from flightmode.operations.credentials.rotate_internal_passwords import renew_passwords
from flightmode.operations.credentials.verify_old_secrets_refused import OldSecretChecks
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.operations.local.unfinished_node_replacements import (
    forget_left_secrets,
    old_ca_path,
    record_skipped_nodes,
    require_nothing_pending,
)
from flightmode.operations.nodes.reinstall import load_desired_host
from flightmode.operations.rollout.machine_access_interface import ClusterAccess, Planner
from flightmode.operations.rollout.signing_key_rotation import OrderKeyChange
from flightmode.operations.rollout.trust_new_ca import with_ca_files_only
from flightmode.pki import CertificateAuthority, read_secret
from flightmode.pki.ci_certificate_allowlist import read_unrevoked_ci_certificates
from flightmode.pki.password_change_log import RENEWAL_BEGINS, record_password_change
from flightmode.pki.passwords import API_TOKEN, BOTH, HEARTBEAT_KEY, generate_secret, read_old_and_new_password
from flightmode.process import durable_write
from flightmode.provision.apply import plan_all_hosts
from flightmode.provision.credentials.secret_catalog import (
    ALL_SECRETS,
    APP_SECRETS,
    CI_SECRET,
    RENEWAL_RECORD,
    SSH_LOGIN,
    SecretKind,
)
from flightmode.provision.desired.desired_state import ETCD, DesiredHost
from flightmode.provision.plan import HostPlan
from flightmode.provision.step import AppWork
from flightmode.remote.port import RemoteHost
from flightmode.shell_template import sh

_KEYS: Final = (API_TOKEN, HEARTBEAT_KEY, staging_site.SECRET, cache.SECRET)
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
class UnrenewedSecret:
    """An old secret that still works, and what to do about it."""

    text: str
    hint: str


@dataclass(slots=True)
class SecretRenewal:
    """One run of `flightmode secrets renew`.  Creating it changes nothing."""

    cluster_dir: ClusterDir
    access: ClusterAccess
    wait_s: float
    report: Report
    clients_are_ready: bool = False
    """The operator says that all clients have the new passwords."""
    record: RenewalRecord = field(init=False)
    is_resumed: bool = field(init=False)

    def __post_init__(self) -> None:
        """Raises FileMissing, FileUnsafe, and what `load_host_bundle` raises."""
        found = load_record(self.cluster_dir.home)
        if found is None:
            CertificateAuthority.load(self.cluster_dir.home / "ca")
        self.is_resumed, self.record = found is not None, found or begin_record(self.cluster_dir.home)

    @property
    def start_time_text(self) -> str:
        """When the first run of this renewal began, as text."""
        return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(self.record.began_wall_s))

    def list_steps(self) -> list[RenewalStep]:
        """Return the steps that this run takes."""
        return [each for each in self._list_all_steps() if each.name not in self.record.done]

    def list_not_renewed(self) -> list[UnrenewedSecret]:
        """Return what this run leaves out, even if all of its steps succeed."""
        config, found = self.cluster_dir.config, []
        for role in app_login_roles(config):
            if (why := _find_password_obstacle(config, role)) is not None:
                text = f"The password of {role} stays as it is: {why.message}"
                found.append(UnrenewedSecret(text, why.hint_text))
        if self._must_wait_for_clients:
            text = (
                "The old passwords of your databases and of the cache still work, because "
                "Flightmode does not run all of their clients. Give those the new URLs, which "
                "`flightmode url` prints"
            )
            found.append(UnrenewedSecret(text, self._renew_command(" --finish")))
        return found

    async def check_ready(self) -> None:
        """Raise unless the cluster is healthy, and every machine takes this directory's files."""
        cluster_dir = self.cluster_dir
        require_nothing_pending(cluster_dir, (old_ca_path(cluster_dir.path),))
        if lacking := list_health_problems(await self.access.fetch_status(cluster_dir)):
            text = f"the cluster is not healthy: {'; '.join(lacking)}"
            raise RequestWrong(text, hint=sh(t"flightmode status --config {cluster_dir.path}"))
        for role in app_login_roles(cluster_dir.config):
            if read_old_and_new_password(self.cluster_dir.home / "secrets", password_file_name(role)) is not None:
                text = f"the change of the password of {role} is not finished. Finish it first"
                hint = sh(t"flightmode passwords finish {role} --config {cluster_dir.path}")
                raise PasswordChangeOpen(text, hint=hint)
        # The new CA also voids the certificates that this directory does not know.
        hosts = [replace(load_desired_host(cluster_dir, name), issued=None) for name in cluster_dir.machines]
        async with self.access.connect_to_hosts(cluster_dir, hosts) as remotes:
            await plan_all_hosts(cluster_dir.config, hosts, remotes, None)

    async def run(self) -> list[UnrenewedSecret]:
        """Renew, check the outcome, and return what is not renewed.  May be repeated.

        Raises OldSecretWorks, and what the steps raise.
        """
        if self.is_resumed:
            text = f"This continues the renewal of {self.start_time_text}, and repeats no step of it."
            self.report(Caution(text))
        else:
            await self.check_ready()
            # That check has created the secrets that the directory lacked.
            self.record = begin_record(self.cluster_dir.home)
            self.record.save(self.cluster_dir.home)
        left, is_open = self.list_not_renewed(), self._must_wait_for_clients
        for step in self.list_steps():
            self.report(step.title)
            try:
                await step.run()
            except FlightmodeError as failure:
                if step.name != _PASSPHRASE:
                    self.report(Caution(f"The renewal has stopped. To go on: {self._renew_command()}"))
                    raise
                text = f"The renewal of the backups' passphrase is unfinished: {failure.message}"
                left, is_open = [*left, UnrenewedSecret(text, self._renew_command())], True
            else:
                self._record_step_done(step.name)
        await self._check_old_secrets_fail()
        if not is_open:
            forget_left_secrets(self.cluster_dir.path, self.record.began_wall_s)
            durable_write.remove_file(self.cluster_dir.home / RENEWAL_RECORD)
        return left

    def _list_all_steps(self) -> Iterator[RenewalStep]:
        cluster_dir, access, wait_s, report = self.cluster_dir, self.access, self.wait_s, self.report
        title = "make every machine accept new certificates and passwords beside the old ones"
        yield RenewalStep("trust", title, self._accept_old_and_new)
        files = ", ".join(f"secrets/{name}" for name in _KEYS if name in self.record.old)
        title = f"give every machine new certificates and passwords, and renew {files}"
        yield RenewalStep("use", title, self._switch_to_new)
        retires = "refuse the old passwords of your databases and of the cache"
        title = "give Flightmode's own roles new passwords, stop trusting the old authorities, "
        title += "and restart PostgreSQL with one switchover"
        title += "" if self._must_wait_for_clients else f"; {retires}"
        yield RenewalStep(_DISTRUST, title, self._refuse_old)
        orders = OrderKeyChange(cluster_dir, report, access.connect_to_hosts, access.sign_records_again)
        yield RenewalStep("orders", "renew the key that signs orders", orders.renew_key)
        if _DISTRUST in self.record.done and not self._must_wait_for_clients:
            yield RenewalStep(_RETIRE, retires, self._retire_old_passwords)
        if cluster_dir.config.backup.kind is not None:
            title = "take a full backup with a new passphrase, and go on with that one"
            renewal = PassphraseChange(cluster_dir, access, self.record, wait_s, report)
            yield RenewalStep(_PASSPHRASE, title, renewal.run)

    async def _accept_old_and_new(self) -> None:
        await self._do_once("authorities", self._write_old_and_new)
        await self._roll_out_adapted_hosts(with_ca_files_only)
        for change in self._list_password_changes():
            await change.check_both_accepted()

    async def _write_old_and_new(self) -> None:
        # The nodes get this line a whole pass before any heartbeat is missed, and explain that by it.
        record_password_change(self.cluster_dir.home / "secrets", RENEWAL_BEGINS)
        for change in self._list_password_changes():
            await change.write_old_and_new()
        # A part that flightmode.toml has dropped may still have its secret.
        for part in load_all_hooks(CredentialHooks):
            part.write_old_and_new(self.cluster_dir.home, self.record)
        await asyncio.to_thread(create_authorities, self.cluster_dir, self.record)

    async def _switch_to_new(self) -> None:
        await self._do_once("new values", self._write_new)
        # etcd reads its own certificate at each handshake.  And while the heartbeat keys differ,
        # no promise would bridge an election among its members.
        await self._roll_out_adapted_hosts(lambda host: _skip_unit_restart(host, ETCD, "/node.crt", "/node.key"))
        for change in self._list_password_changes():
            await change.set_on_role()

    async def _write_new(self) -> None:
        record_skipped_nodes(self.cluster_dir.path, ())
        issue_certificates(self.cluster_dir)
        for name in _KEYS:
            old = self.record.old.get(name)
            if old is not None and read_secret(self.cluster_dir.home / "secrets", name) == old:
                new = self.record.cache_secret if name == cache.SECRET else generate_secret()
                write_secret(self.cluster_dir.home, name, f"{new}\n")
        for change in self._list_password_changes():
            await change.write_new()

    async def _refuse_old(self) -> None:
        async def planner(hosts: list[DesiredHost], remotes: Mapping[str, RemoteHost]) -> list[HostPlan]:
            plans = await plan_all_hosts(self.cluster_dir.config, hosts, remotes, None, fence_too=True)
            return [replace(each, app=AppWork.NOTHING) for each in plans]

        forget_old_authorities(self.cluster_dir.home)
        await self._do_once("roles", self._renew_role_passwords)
        if not self._must_wait_for_clients:
            await self._do_once(_FORGET, self._forget_old_passwords)
        await self._roll_out(planner, primary_last=True)
        if _FORGET in self.record.done:
            await self._do_once(_RETIRE, self._check_old_passwords_fail)

    async def _renew_role_passwords(self) -> None:
        await renew_passwords(self.cluster_dir, self.access, wait_s=self.wait_s, report=self.report)

    async def _retire_old_passwords(self) -> None:
        await self._do_once(_FORGET, self._forget_old_passwords)
        await self._roll_out(partial(plan_all_hosts, self.cluster_dir.config, release=None))
        await self._check_old_passwords_fail()

    async def _forget_old_passwords(self) -> None:
        if cache.SECRET in self.record.old:
            # An empty file replaces the machines' copies.  A missing one would leave them.
            write_secret(self.cluster_dir.home, cache.SECRET + BOTH, "")
        for change in self._list_password_changes():
            await change.forget_old()

    async def _check_old_passwords_fail(self) -> None:
        for change in self._list_password_changes():
            await change.check_old_refused(self.record.old.get(password_file_name(change.role)))

    async def _do_once(self, name: str, work: Callable[[], Awaitable[None]]) -> None:
        """New files after an interruption would restart the machines that are done."""
        if name not in self.record.done:
            await work()
            self._record_step_done(name)

    def _record_step_done(self, name: str) -> None:
        self.record.done.append(name)
        self.record.save(self.cluster_dir.home)

    async def _check_old_secrets_fail(self) -> None:
        self.report("check that the old secrets are refused")
        with_cache = _RETIRE in self.record.done and cache.SECRET in self.record.old
        refusals = OldSecretChecks(self.cluster_dir, self.access, self.record, with_cache)
        for _ in range(_CHECKS):
            if not (problems := await refusals.find_problems()):
                return
        text = "\n  ".join(("nothing shows yet that all old secrets are refused:", *problems))
        hint = sh(t"flightmode provision --config {self.cluster_dir.path}")
        raise OldSecretWorks(f"{text}\nRun `provision`, and then this command again.", hint=hint)

    async def _roll_out_adapted_hosts(self, adapt: Callable[[DesiredHost], DesiredHost]) -> None:
        async def planner(hosts: list[DesiredHost], remotes: Mapping[str, RemoteHost]) -> list[HostPlan]:
            return await plan_all_hosts(self.cluster_dir.config, [*map(adapt, hosts)], remotes, None)

        await self._roll_out(planner)

    async def _roll_out(self, planner: Planner, *, primary_last: bool = False) -> None:
        await self.access.roll_out(
            self.cluster_dir,
            planner,
            lost=(),
            goes_on=(old_ca_path(self.cluster_dir.path),),
            wait_s=self.wait_s,
            report=self.report,
            with_app=True,
            primary_last=primary_last,
        )

    def _list_password_changes(self) -> list[PasswordChange]:
        config = self.cluster_dir.config
        roles = (role for role in app_login_roles(config) if _find_password_obstacle(config, role) is None)
        return [PasswordChange(self.cluster_dir, self.access, x, self.wait_s, self.report) for x in roles]

    @property
    def _must_wait_for_clients(self) -> bool:
        has_passwords = self.cluster_dir.config.cache.memory_mb is not None or bool(self._list_password_changes())
        is_safe = self.clients_are_ready or _is_app_the_only_client(self.cluster_dir.config)
        return has_passwords and not is_safe and _FORGET not in self.record.done

    def _renew_command(self, options: str = "") -> str:
        return sh(t"flightmode secrets renew{options:raw} --config {self.cluster_dir.path}")


def _skip_unit_restart(host: DesiredHost, unit: str, *endings: str) -> DesiredHost:
    """Let the files whose paths have these endings change without a restart of `unit`."""
    files = (
        replace(each, restarts=tuple(x for x in each.restarts if x != unit)) if each.path.endswith(endings) else each
        for each in host.files
    )
    return replace(host, files=tuple(files))


def _find_password_obstacle(config: Config, role: str) -> RequestWrong | None:
    """Return why the proxies can't bridge a change of this role's password, or None."""
    try:
        check_changeable(config, role, direct_clients_may_fail=False)
    except RequestWrong as why:
        return why
    return None


def _is_app_the_only_client(config: Config) -> bool:
    """Whether flightmode.toml shows no client but the application, which gets its new URLs."""
    machines, owner = app_machines(config), database_owner(config, config.app.database)
    has_others = {*config.provision.apps} - {*machines} or {*app_login_roles(config)} - {APP, owner}
    return bool(machines) and not has_others


def list_manual_secrets(cluster_dir: ClusterDir) -> list[SecretKind]:
    """Return the secrets in this directory that only the operator can renew."""
    home, app = cluster_dir.home, cluster_dir.config.app

    def is_here(secret: SecretKind) -> bool:
        if secret is APP_SECRETS:
            return bool(app.secrets_file or app.staging.secrets_file)
        if secret is CI_SECRET:
            return bool(read_unrevoked_ci_certificates(home / "secrets"))
        patterns = (*secret.paths, *(f"secrets/{name}" for name in secret.names))
        return secret is SSH_LOGIN or any(any(home.glob(each)) for each in patterns)

    return [each for each in ALL_SECRETS if each.by_hand and is_here(each)]
