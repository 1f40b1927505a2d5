"""The application's machines during one deploy: their lock, their state, and the deploy record.

`connect_machines` opens them over SSH.  A conductor uses a subclass with links to the runners.  Either way, the caller
enters `DeployMachines.hold_lock`, runs steps, and calls `save_record` before and after a change.
"""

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
from flightmode.model.app.release_watch import RollbackRisk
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
"""The one owner of the lock for which a deploy waits instead of failing, because a catch-up starts by itself."""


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
        """`keys` sign and verify the copies of the record.  `known` is the record in etcd."""
        self.config = config
        self.links = links
        self.report = report
        self.instance = config.app.instance
        self.record = known or DeployRecord()
        self.digests = DigestFile(None, report)
        self.seen: dict[str, DeployMachineState] = {}
        """What each machine had at the last `read_state`."""
        self.missing: dict[str, str] = {}
        """The machines that lack a file which `provision` installs, each with one such file."""
        self.left_out: Collection[str] = ()
        """These machines are locked if they answer, but not changed."""
        self.lost = set[str]()
        """The machines whose last step got no answer.  No cleanup waits for them again."""
        self.rollback_risk: RollbackRisk | None = None
        """Why an automatic rollback to the previous release would be unsafe, if this deploy has found a reason."""
        self.token = secrets.token_hex(8)
        """Identifies this deploy as the lock's owner."""
        self._keys = keys
        self._known = known if known and known.serial else None
        self._choice = RecordChoice(self.record)

    @property
    def present(self) -> list[DeployMachineState]:
        """The machines that this deploy may change."""
        return [machine for name, machine in self.seen.items() if name not in self.left_out]

    @property
    def present_names(self) -> list[str]:
        return [machine.name for machine in self.present]

    @property
    def with_ignored_copy(self) -> tuple[str, ...]:
        """The machines whose unsigned copy of the record may come from a later deploy or rollback."""
        return self._choice.ignored

    def is_node(self, name: str) -> bool:
        """Whether the machine is a database node.  The witness never runs the application."""
        return name in self.config.nodes

    # The lock

    @asynccontextmanager
    async def hold_lock(self, who: str = "") -> AsyncIterator[None]:
        """Lock the machines, wait for the steps of a killed deploy, and read their state.  Raises DeployBusy."""
        acquire = steps.AcquireLock(who or f"{getpass.getuser()}@{socket.gethostname()}")
        async with AsyncExitStack() as stack:
            # Always in the same order, so that one of two concurrent deploys gets all machines.
            for name in sorted(self.links):
                await self._acquire_lock(name, acquire)
                stack.push_async_callback(self._release_lock, name, start_reported_task(self._keep_renewing_lock(name)))
            await run_on_each(self.links, self._wait_for_leftover_step)
            await self.read_state()
            try:
                yield
            except BaseException:
                for name in sorted(self.record.drained - {*self.left_out}):
                    self.report(Caution(f"{name} may still be drained. The next deploy ends that."))
                raise

    async def _acquire_lock(self, name: str, acquire: steps.AcquireLock) -> None:
        """Wait for a catch-up that has the lock, but for no other owner."""
        for attempt in itertools.count():
            result = await self.run_step(name, acquire)
            if result.status != lock_scripts.BUSY or result.out.strip() != CATCH_UP_HOLDER:
                break
            if attempt == 0:
                self.report(f"{name}: waiting for {CATCH_UP_HOLDER}")
            await asyncio.sleep(_POLL_S)
        if result.status == lock_scripts.BUSY:
            raise DeployBusy(
                f"{result.out.strip()} is deploying to {name} now.\n"
                "Wait until that has ended. If that computer has lost its network, "
                f"this takes {lock_scripts.LEASE_S} s.",
                changed_nothing=True,
            )
        if result.status != 0:
            raise DeployUnfinished(f"{name} can't be locked:\n{failure_output(result)}")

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
        if name not in self.lost:
            with suppress(HostUnreachable):
                await self.run_step(name, steps.ReleaseLock())

    async def _wait_for_leftover_step(self, name: str) -> None:
        reported = ""
        while leftover := (await self.run_step(name, steps.FindLeftoverStep())).out.strip():
            if leftover != reported:
                advice = "" if leftover == "step" else f" To end it there: `{sh(t'systemctl stop {leftover}')}`"
                self.report(Caution(f"{name}: waiting for a step of an interrupted deploy.{advice}"))
            reported = leftover
            await asyncio.sleep(_POLL_S)

    # Steps

    async def run_step(self, name: str, step: steps.MachineStep, stdin: bytes | None = None) -> RemoteCommandResult:
        """Run a step, and return its status and output.  Raises DeployBusy if the step needs a lock that is lost."""
        try:
            result = await self.links[name].perform(step, self.token, stdin)
        except HostUnreachable:
            self.lost.add(name)
            raise
        self.lost.discard(name)
        if result.status == lock_scripts.BUSY and isinstance(step, steps.LockedStep | steps.ConcurrentStep):
            raise DeployBusy(f"another deploy has taken over on {name}, while this one was silent")
        return result

    async def try_step(self, name: str, step: steps.MachineStep) -> Problem | None:
        """Run a step, and return its problem if it fails.  Raises DeployBusy, HostUnreachable."""
        return find_problem(await self.run_step(name, step))

    async def run_checked_step(self, name: str, step: steps.MachineStep) -> Problem | None:
        """Run a step that ends with the health check, and return why the application is not healthy."""
        return self.read_check_result(name, await self.run_step(name, step))

    def read_check_result(self, name: str, result: RemoteCommandResult) -> Problem | None:
        """Return why the health check has failed.  If it has passed, warn of the workers that it could not check."""
        if result.status not in (0, UNHEALTHY):
            raise DeployUnfinished(f"{name} could not be switched or checked:\n{failure_output(result)}")
        if problem := find_problem(result):
            return problem
        for line in result.out.splitlines():
            if line.startswith(UNCHECKED):
                text = f"{name}: {line.removeprefix(UNCHECKED)} does not run, and was not checked"
                why = "the database does not answer for its lease. See `flightmode explain FM848`"
                self.report(Caution(f"{text}: {why}."))
            elif line.startswith(STILL_FINISHING):
                text = f"{name}: {line.removeprefix(STILL_FINISHING)} still runs the previous release"
                self.report(Caution(f"{text}, to finish a task. Its successor starts afterwards, and was not checked."))
        return None

    # Archives

    async def send_archive(self, name: str, release: str, archive: bytes) -> Problem | None:
        """Store the release's archive on a machine."""
        return find_problem(await self.run_step(name, steps.ReceiveArchive(release, compute_digest(archive)), archive))

    async def download_file(self, name: str, step: steps.MachineStep) -> bytes | None:
        """Return the file that the step prints in Base64, or None if it fails.  The caller must check the digest."""
        result = await self.run_step(name, step)
        try:
            return base64.b64decode(result.out) if result.status == 0 else None
        except ValueError:
            return None

    async def read_archive_digests(self, release: str) -> dict[str, str]:
        """Return the archive's digest on each machine that has built this release.  It is empty if the file is gone."""
        holders = [name for name, machine in self.seen.items() if release in machine.built]
        listings = await run_on_each(holders, self.hash_archives)
        return {name: listing.get(release, "") for name, listing in listings.items()}

    async def hash_archives(self, name: str) -> dict[str, str]:
        """Return the digest of each release's archive on one machine."""
        result = await self.run_step(name, steps.HashArchives())
        lines = (line.partition("  ") for line in result.out.splitlines())
        return {release: digest for digest, _, release in lines}

    # The state and the record

    async def read_state(self) -> None:
        """Inspect all machines, and update `seen`, `missing` and `record`."""
        results = await run_on_each(self.links, lambda name: self.run_step(name, steps.Inspect()))
        copies = dict[str, RecordCopy]()
        for name, result in results.items():
            if result.status != 0:
                raise DeployUnfinished(f"{name} can't be inspected:\n{failure_output(result)}")
            pairs = [line.partition(" ")[::2] for line in result.out.splitlines()]
            facts = dict(pairs)
            current = facts.get("current", "")
            self.seen[name] = DeployMachineState(
                name,
                current,
                has_passed=facts.get("passed") == current,
                built=frozenset(value for key, value in pairs if key == "built"),
                migrated=facts.get("migrated", ""),
                has_workers="workers" in facts,
                is_paused=facts.get("workers") == "paused",
                has_layers="layers" in facts,
                incompatible=facts.get("incompatible", ""),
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
        # A copy that an older version saved from this computer counts as signed.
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
        """Raise ChangeUnsettled if the machines' copies of the record differ, and none can be trusted."""
        if self._choice.is_disputed:
            raise ChangeUnsettled(
                f"the history of releases on {' and '.join(self._choice.ignored)} differs from that of the others, "
                "and neither is signed. To settle it, run `flightmode deploy`.",
                hint="flightmode deploy --help",
            )

    async def save_record(
        self,
        record: DeployRecord,
        on_saved: Callable[[str], None] | None = None,
        *,
        begins_change: bool = False,
        busy: str = "",
    ) -> None:
        """Write the record to the machines, and call `on_saved` with each one that has it.

        `begins_change` says that a deploy or a rollback begins with this record.  The machine `busy` gets no copy,
        because that would wait for its running step.
        """
        kept_releases = (*record.history, record.target)
        digests = {release: digest for release, digest in record.digests.items() if release in kept_releases}
        # Use the signer's clock, because a compromised machine could report any time.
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

        await run_on_each((name for name in self.present_names if name != busy), save)

    async def publish_record(self) -> None:
        """A conductor stores the record in etcd here, before the machines get it.  Over SSH, nothing is done."""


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
    """Ask the nodes for the record in etcd.  Returns None if the nodes have none, or don't answer."""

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
            records = await run_on_each(nodes, lambda node: ask(cluster, node))
            return max(filter(None, records.values()), key=lambda record: record.serial, default=None)
    return None
