"""The application's machines during a deploy: their connections, their lock and their record."""

import asyncio
import base64
import getpass
import itertools
import re
import secrets
import socket
import time
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import candidate_app_machines
from flightmode.config.derived.derived_values import list_database_nodes
from flightmode.errors import (
    ChangeUnsettled,
    DeployBusy,
    DeployUnfinished,
    FlightmodeError,
    HostUnreachable,
    RecordUnreadable,
)
from flightmode.model.app.app_paths import PRODUCTION
from flightmode.model.app.deploy_record import DeployRecord
from flightmode.model.app.releases import PATH, ReleasesOverview
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.app.machines import lock_scripts, steps
from flightmode.parts.app.machines.health_check import UNCHECKED, UNHEALTHY
from flightmode.parts.app.machines.links import (
    Connect,
    MachineLink,
    SshLink,
    failure_output,
    find_problem,
    open_links,
    run_on_each,
)
from flightmode.parts.app.machines.record_copies import (
    RecordChoice,
    RecordCopy,
    choose_record,
    choose_serial,
    dump_copy,
    has_safe_release_names,
    load_copy,
)
from flightmode.parts.app.machines.state import DeployMachineState, Problem
from flightmode.parts.app.machines.trusted_digests import DIGESTS, DigestFile, compute_digest
from flightmode.parts.app.machines.unit_scripts import STILL_FINISHING
from flightmode.pki.signing_keys import read_order_keys
from flightmode.process.background_tasks import start_reported_task
from flightmode.remote.port import RemoteCommandResult
from flightmode.shell_template import sh
from flightmode.store import codec

_RENEW_S: Final = 10.0
_POLL_S: Final = 0.5
_NODES_WITHIN_S: Final = 2.0
CATCH_UP_HOLDER: Final = "the cluster's catch-up"
"""The lock's holder for which others wait, because no person has chosen its time."""


class DeployMachines:
    """The machines that have answered."""

    catch_up_advice = "When all machines are back, run `flightmode provision`."

    def __init__(
        self,
        config: Config,
        links: Mapping[str, MachineLink],
        report: Report,
        keys: Sequence[str] = (),
        known: DeployRecord | None = None,
    ) -> None:
        """`keys` sign and check the copies of the record.  `known` is the record in etcd."""
        self.config = config
        self.links = links
        self.report = report
        self.instance = config.app.instance
        self.record = known or DeployRecord()
        self.digests = DigestFile(None, report)
        self.seen: dict[str, DeployMachineState] = {}
        """What each machine had at the last `read_state`."""
        self.missing: dict[str, str] = {}
        """For each machine that has one, a file that `provision` has not installed yet."""
        self.left_out: Collection[str] = ()
        """These are locked if they answer, but not changed."""
        self.token = secrets.token_hex(8)
        self._keys = keys
        self._known = known if known and known.serial else None
        self._choice = RecordChoice(self.record)

    @property
    def present(self) -> list[DeployMachineState]:
        """The machines that this run may change."""
        return [machine for name, machine in self.seen.items() if name not in self.left_out]

    @property
    def present_names(self) -> list[str]:
        return [machine.name for machine in self.present]

    @property
    def with_ignored_copy(self) -> tuple[str, ...]:
        """The machines that may have got a later deploy or rollback from a computer that did not sign it."""
        return self._choice.ignored

    def is_node(self, name: str) -> bool:
        """Whether it is a database node.  The witness never runs the application."""
        return name in self.config.nodes

    async def read_state(self) -> None:
        """Read each machine's releases, and the newest record."""
        answers = await run_on_each(self.links, lambda name: self.run_step(name, steps.Inspect()))
        copies = dict[str, RecordCopy]()
        for name, ran in answers.items():
            if ran.status != 0:
                raise DeployUnfinished(f"{name} can't be inspected:\n{failure_output(ran)}")
            lines = [line.partition(" ")[::2] for line in ran.out.splitlines()]
            facts = dict(lines)
            built = frozenset(value for key, value in lines if key == "built")
            current = facts.get("current", "")
            has_passed = facts.get("passed") == current
            self.seen[name] = DeployMachineState(
                name,
                current,
                has_passed,
                built,
                facts.get("migrated", ""),
                has_workers="workers" in facts,
                is_paused=facts.get("workers") == "paused",
            )
            if re.fullmatch("[0-9]{1,11}", facts.get("now", "")) is None:
                raise DeployUnfinished(f"{name} can't be inspected: its answer does not tell the time")
            if "missing" in facts:
                self.missing[name] = facts["missing"]
            if (text := facts.get("deploys.json")) and (copy := self._load_copy(name, text)):
                copies[name] = copy
        self._choose_record(copies)

    def _load_copy(self, name: str, text: str) -> RecordCopy | None:
        path = self.instance.deploy_record_file
        try:
            copy = load_copy(text, self._keys, path)
        except RecordUnreadable, ValueError, RecursionError:
            raise DeployUnfinished(f"{name} can't be inspected: {path} is damaged") from None
        if not has_safe_release_names(copy.record):
            self.report(
                Caution(f"{path} on {name} is ignored, because no deploy wrote it. Has somebody taken {name} over?")
            )
            return None
        # What an older version has saved from this computer is as good as signed.
        is_own = self.digests.has_record(text) and not copy.is_in_dispute
        return replace(copy, is_signed=True) if is_own else copy

    def _choose_record(self, copies: Mapping[str, RecordCopy]) -> None:
        running: dict[str, str | None] = dict.fromkeys(candidate_app_machines(self.config))
        running.update({name: machine.current for name, machine in self.seen.items()})
        choice = choose_record(self._known, copies, running, self.config.nodes)
        for name in choice.ignored:
            if name not in self._choice.ignored and not choice.is_disputed:
                text = f"The history of releases on {name} is ignored, because it is not signed."
                self.report(Caution(f"{text} Only `flightmode deploy` or `rollback` changes the release there."))
        self._choice = choice
        self.record = choice.record

    def refuse_disputed_record(self) -> None:
        """Raise ChangeUnsettled if the machines disagree about the release, and nothing says who is right."""
        if self._choice.is_disputed:
            raise ChangeUnsettled(
                f"the history of releases on {' and '.join(self._choice.ignored)} differs from that of the others, "
                "and neither is signed. To settle it, run `flightmode deploy`.",
                hint="flightmode deploy --help",
            )

    async def read_archive_digests(self, release: str) -> dict[str, str]:
        """Return the digest of its archive on each machine that has built this release.  Empty: it is gone."""
        holders = [name for name, machine in self.seen.items() if release in machine.built]
        listings = await run_on_each(holders, self.hash_archives)
        return {name: listing.get(release, "") for name, listing in listings.items()}

    async def hash_archives(self, name: str) -> dict[str, str]:
        """Return the digest of each release's archive on one machine."""
        ran = await self.run_step(name, steps.HashArchives())
        lines = (line.partition("  ") for line in ran.out.splitlines())
        return {release: digest for digest, _, release in lines}

    async def save_record(
        self, record: DeployRecord, on_saved: Callable[[str], None] | None = None, *, begins_change: bool = False
    ) -> None:
        """Write the record to the machines, and call `on_saved` with each one that has it.

        `begins_change` says that a deploy or a rollback begins with this record.
        """
        kept = (*record.history, record.target)
        digests = {release: digest for release, digest in record.digests.items() if release in kept}
        # The signer's clock, because a machine could name any time.
        serial = choose_serial(self.record, time.time() if begins_change else None)
        self.record = replace(record, serial=serial, digests=digests)
        self._known = self.record
        self.digests.note_record(self.record)
        await self.publish_record()
        step = steps.SaveRecord(dump_copy(self.record, self._keys, self.instance.deploy_record_file))

        async def save(name: str) -> None:
            if problem := await self.try_step(name, step):
                raise DeployUnfinished(f"{name} can't write {self.instance.deploy_record_file}:\n{problem.text}")
            if on_saved is not None:
                on_saved(name)

        await run_on_each(self.present_names, save)

    async def publish_record(self) -> None:
        """Tell the cluster of the record, before the machines get it.  Over SSH, the cluster finds out later."""

    async def send_archive(self, name: str, release: str, archive: bytes) -> Problem | None:
        """Give a machine the release's archive."""
        return find_problem(await self.run_step(name, steps.ReceiveArchive(release, compute_digest(archive)), archive))

    async def download_file(self, name: str, step: steps.MachineStep) -> bytes | None:
        """Return the file that the step prints in Base64, or None if it fails.  The caller must check the digest."""
        ran = await self.run_step(name, step)
        try:
            return base64.b64decode(ran.out) if ran.status == 0 else None
        except ValueError:
            return None

    async def try_step(self, name: str, step: steps.MachineStep) -> Problem | None:
        """Run a step, and return its problem if it fails.  Raises DeployBusy, HostUnreachable."""
        return find_problem(await self.run_step(name, step))

    async def run_checked_step(self, name: str, step: steps.MachineStep) -> Problem | None:
        """Run a step that ends in a check, and return why the application is not healthy."""
        return self.read_check_result(name, await self.run_step(name, step))

    def read_check_result(self, name: str, ran: RemoteCommandResult) -> Problem | None:
        """Return why the application is not healthy, from the result of a step that ends in a check."""
        if ran.status not in (0, UNHEALTHY):
            raise DeployUnfinished(f"{name} could not be switched or checked:\n{failure_output(ran)}")
        if problem := find_problem(ran):
            return problem
        for line in ran.out.splitlines():
            if line.startswith(UNCHECKED):
                text = f"{name}: {line.removeprefix(UNCHECKED)} does not run, and was not checked"
                why = "the database does not answer for its lease. See `flightmode explain FM848`"
                self.report(Caution(f"{text}: {why}."))
            elif line.startswith(STILL_FINISHING):
                text = f"{name}: {line.removeprefix(STILL_FINISHING)} still runs the previous release"
                self.report(Caution(f"{text}, to finish a task. Its successor starts afterwards, and was not checked."))
        return None

    async def run_step(self, name: str, step: steps.MachineStep, stdin: bytes | None = None) -> RemoteCommandResult:
        """Run a step, and return its status and output.  Raises DeployBusy if the step needs a lock that is lost."""
        ran = await self.links[name].perform(step, self.token, stdin)
        if ran.status == lock_scripts.BUSY and isinstance(step, steps.LockedStep):
            raise DeployBusy(f"another deploy has taken over on {name}, while this one was silent")
        return ran

    @asynccontextmanager
    async def hold_lock(self, who: str = "") -> AsyncIterator[None]:
        """Lock the machines, wait for steps of a killed deploy, and read their state.  Raises DeployBusy."""
        acquire = steps.AcquireLock(who or f"{getpass.getuser()}@{socket.gethostname()}")
        async with AsyncExitStack() as stack:
            # In one order, so that of two deploys one gets all machines.
            for name in sorted(self.links):
                ran = await self._acquire_after_catch_up(name, acquire)
                if ran.status == lock_scripts.BUSY:
                    raise DeployBusy(
                        f"{ran.out.strip()} is deploying to {name} now.\n"
                        "Wait until that has ended. If that computer has lost its network, "
                        f"this takes {lock_scripts.LEASE_S} s.",
                        changed_nothing=True,
                    )
                if ran.status != 0:
                    raise DeployUnfinished(f"{name} can't be locked:\n{failure_output(ran)}")
                stack.push_async_callback(self._release_lock, name, start_reported_task(self._keep_renewing_lock(name)))
            await run_on_each(self.links, self._wait_for_leftover_step)
            await self.read_state()
            try:
                yield
            except BaseException:
                for name in sorted(self.record.drained - {*self.left_out}):
                    self.report(Caution(f"{name} may still be drained. The next deploy ends that."))
                raise

    async def _acquire_after_catch_up(self, name: str, acquire: steps.AcquireLock) -> RemoteCommandResult:
        for tries in itertools.count():
            ran = await self.run_step(name, acquire)
            if ran.status != lock_scripts.BUSY or ran.out.strip() != CATCH_UP_HOLDER:
                break
            if tries == 0:
                self.report(f"{name}: waiting for {CATCH_UP_HOLDER}")
            await asyncio.sleep(_POLL_S)
        return ran

    async def _keep_renewing_lock(self, name: str) -> None:
        # The next step on that machine reports the lost connection.
        with suppress(HostUnreachable):
            while True:
                await asyncio.sleep(_RENEW_S)
                await self.run_step(name, steps.RenewLock())

    async def _release_lock(self, name: str, renewal: asyncio.Task[None]) -> None:
        renewal.cancel()
        await asyncio.wait([renewal])
        # The lock ends with the connection or with its lease in any case.
        with suppress(HostUnreachable):
            await self.run_step(name, steps.ReleaseLock())

    async def _wait_for_leftover_step(self, name: str) -> None:
        reported = ""
        while leftover := (await self.run_step(name, steps.FindLeftoverStep())).out.strip():
            if leftover != reported:
                end = "" if leftover == "step" else f" To end it there: `{sh(t'systemctl stop {leftover}')}`"
                self.report(Caution(f"{name}: waiting for a step of an interrupted deploy.{end}"))
            reported = leftover
            await asyncio.sleep(_POLL_S)


@asynccontextmanager
async def connect_machines(
    cluster_dir: ClusterDir,
    connect: Connect,
    report: Report,
    *,
    optional: Collection[str] = (),
    lost: Collection[str] = (),
) -> AsyncIterator[DeployMachines]:
    """Connect over SSH to the application's machines, except the `lost` ones.  Raises like `open_links`."""
    config = cluster_dir.config

    async def open_link(name: str) -> MachineLink:
        return SshLink(config, await connect(cluster_dir, name))

    names = [name for name in candidate_app_machines(config) if name not in lost]
    is_production = config.app.instance == PRODUCTION
    keys = read_order_keys(cluster_dir.home / "secrets").keys
    known = await fetch_cluster_record(cluster_dir) if is_production else None
    async with open_links(names, open_link, optional) as links:
        machines = DeployMachines(config, links, report, keys, known)
        if config.provision.apps and is_production:
            machines.digests = DigestFile(cluster_dir.home / DIGESTS, report)
        yield machines


async def fetch_cluster_record(cluster_dir: ClusterDir) -> DeployRecord | None:
    """Return the record in etcd.  None: the nodes have none, or don't answer."""

    async def ask(cluster: ClusterClient, node: str) -> DeployRecord | None:
        with suppress(FlightmodeError, TimeoutError):
            async with asyncio.timeout(_NODES_WITHIN_S):
                answer = await cluster.get(node, PATH)
            if answer.status == 200:
                return codec.from_data(ReleasesOverview, answer.body).record.deploys
        return None

    with suppress(FlightmodeError):
        nodes = list_database_nodes(cluster_dir.config)
        async with operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None), None, nodes) as cluster:
            answers = await run_on_each(nodes, lambda node: ask(cluster, node))
            return max(filter(None, answers.values()), key=lambda record: record.serial, default=None)
    return None
