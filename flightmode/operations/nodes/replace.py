"""Replaces one machine with another while the cluster keeps serving.

The start is recorded in `leaving/` beside flightmode.toml,
so that an interrupted command can resume.
"""

import shutil
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from flightmode.config import Config, parse_config
from flightmode.errors import (
    FlightmodeError,
    HostKeyChanged,
    HostRefused,
    HostUnfit,
    HostUnreachable,
    RequestRefused,
    RequestUnfinished,
    RequestWrong,
    StepFailed,
)
from flightmode.hooks import load_all_hooks
from flightmode.model.cluster.member import NodeKind
from flightmode.model.hosts.api_and_ssh_address import canonical_host
from flightmode.model.monitoring.status import Status
from flightmode.operations.checks.extensions_before_switchover import check_standby_extensions, primary_and_standbys
from flightmode.operations.clients.submit_and_await_request import OperatorRequest
from flightmode.operations.local.cluster_dir import ClusterDir, load_cluster_dir, read_config_text
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.operations.local.unfinished_node_replacements import (
    left_secrets_record_path,
    list_reinstall_records,
    list_replace_records,
    list_tolerated_records,
    mark_replaced,
    old_ca_path,
    record_left_secrets,
    refuse_name_of_old_disk,
    reinstall_record_path,
    replace_record_path,
    require_nothing_pending,
    warn_of_left_secrets,
    write_record,
)
from flightmode.operations.nodes.only_copy_check import check_data_dispensable, is_witness_store_unseen
from flightmode.operations.nodes.reinstall import (
    begin_reinstall,
    check_new_collations,
    check_new_machine,
    clear_old_etcd_state,
    finish_reinstall,
    list_reachable_apps,
    load_desired_host,
    read_etcd_member_id,
    replace_old_certificate,
    report_lost_nodes,
    require_ca_key,
)
from flightmode.operations.nodes.replacement_plan import config_text_after_exchange, warn_if_entry_is_lost
from flightmode.operations.rollout.hooks import RolloutHooks, drain_leaving, end_drains
from flightmode.operations.rollout.machine_access_interface import ClusterAccess
from flightmode.operations.rollout.network_access import NETWORK
from flightmode.operations.rollout.rolling_update import SWITCHOVER_WITHIN_S
from flightmode.operations.rollout.trust_new_ca import with_ca_files_only
from flightmode.pki import CertificateAuthority
from flightmode.pki.private_files import replace_file_text
from flightmode.pki.revocation import issue_node_certificate, revoke_node_certificates
from flightmode.polling import Poll
from flightmode.process import durable_write
from flightmode.provision.apply import plan_all_hosts, run_plans
from flightmode.provision.credentials.distribute_node_secrets import copy_secrets_to_node_dir, refuse_copy_conflicts
from flightmode.provision.desired.desired_state import ETCD, UNITS
from flightmode.provision.host_file_bundle import list_expiry_warnings, load_host_bundle
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.provision.rollout.node_replacement_order import NodeExchange
from flightmode.provision.rollout.reconcile_etcd_members import (
    add_member,
    build_join_drop_in,
    list_members,
    nodes_without_member,
    remove_stray_member,
    withdraw_seat,
)
from flightmode.provision.step import list_cautions
from flightmode.provision.uninstall import plan_uninstall
from flightmode.remote.known_hosts import forget_host_key
from flightmode.shell_template import sh
from flightmode.store.etcd_members import EtcdMember

_POLL_S = 0.2


class NodeReplacer:
    """Replaces the nodes of one cluster, one at a time."""

    def __init__(
        self, path: Path, *, wait_s: float, report: Report, access: ClusterAccess = NETWORK, reindex_later: bool = False
    ) -> None:
        self._path, self._wait_s, self._report, self._access = path, wait_s, report, access
        self._reindex_later = reindex_later
        self._handed_over = set[str]()

    @property
    def cluster_dir(self) -> ClusterDir:
        """The current flightmode.toml, read again because a replacement changes it."""
        return load_cluster_dir(self._path)

    def rewrite_config(self, change: Callable[[str], str]) -> None:
        """Apply `change` to the text of flightmode.toml."""
        replace_file_text(self._path, change(read_config_text(self._path)))

    async def replace_node(
        self, exchange: NodeExchange, target: Config | None = None, *, drop_commits: bool = False
    ) -> None:
        """Begin a replacement, and finish it.

        Nothing changes until the new machine has passed its checks.  The incoming node of an
        unfinished replacement may itself be replaced, since it may be lost too.  Then both leave.
        `target` is the file at the end of a move.
        Raises RequestWrong, ConfigInvalid, and what `provision` raises.
        """
        cluster_dir = self.cluster_dir
        begun = self._list_outgoing_nodes(cluster_dir)
        self._check_can_begin(cluster_dir, exchange, begun)
        if not begun:  # Otherwise etcd may know either the old or the new node.
            await self._access.check_no_node_moved(cluster_dir, lost=cluster_dir.config.nodes)
        text = read_config_text(self._path)
        new_text = config_text_after_exchange(text, cluster_dir.config, exchange, target)
        base = self._path.absolute().parent
        new = ClusterDir(parse_config(new_text, base=base, name=str(self._path)), self._path)
        self._report_progress(f"replacing {exchange.out} with {exchange.name}")
        issue_node_credentials(new, exchange.name)
        self._check_certificates(new)
        status = await self._require_healthy_status(without={exchange.out, *begun})
        if is_witness_store_unseen(status, exchange.out) and not drop_commits:
            self._report_progress(f"waiting until {exchange.out} gets the primary's WAL")
            with suppress(RequestUnfinished):  # A move may have just restarted its store.
                await self._wait_for_status(lambda now: not is_witness_store_unseen(now, exchange.out), "the witness")
            status = await self._require_healthy_status(without={exchange.out, *begun})
        self._report_progress(check_data_dispensable(status, exchange.out, drop_commits=drop_commits, is_leaving=True))
        heard = {node.name for node in status.nodes if node.heard}
        others = [name for name in new.config.nodes if name in heard]
        if not others:
            text = f"{exchange.out} is the only machine left: replace the lost machines first"
            raise RequestWrong(text, hint="flightmode node replace --help")
        staying = [load_desired_host(new, name) for name in others]
        async with self._access.connect_to_hosts(new, staying) as remotes:
            # They get the new flightmode.toml first, while they keep their release.
            await plan_all_hosts(new.config, staying, remotes, None)
        host = load_desired_host(new, exchange.name)
        await check_new_collations(
            self._access, cluster_dir, new, host, self._report, reindex_later=self._reindex_later
        )
        await check_new_machine(self._access, new, exchange.name, others, self._report)
        if status.writes == exchange.out:
            hosts = [load_desired_host(cluster_dir, name) for name in primary_and_standbys(status, exchange.out)]
            async with self._access.connect_to_hosts(cluster_dir, hosts) as remotes:
                await check_standby_extensions(cluster_dir.config, exchange.out, remotes)
            await self._access.require_slots_on_standby(cluster_dir)
        # A lost machine serves no customers.
        async with drain_leaving(cluster_dir, [*heard & {exchange.out}], self._access, self._report):
            await self._hand_over_parts(cluster_dir, exchange.out)
            if status.writes == exchange.out:
                await self._switch_over(cluster_dir, exchange.out)
            write_record(replace_record_path(self._path, exchange.out), text)
            replace_file_text(self._path, new_text)
        await self.finish_pending()
        for words in warn_if_entry_is_lost(cluster_dir.config, new.config, exchange):
            self._report(Caution(words))

    async def finish_pending(self) -> None:
        """Finish every replacement that has begun.  May be repeated after any failure."""
        cluster_dir = self.cluster_dir
        for record in list_reinstall_records(self._path):
            if record.stem in cluster_dir.config.nodes:
                await finish_reinstall(cluster_dir, record.stem, self._access, wait_s=self._wait_s, report=self._report)
            else:
                # Another node replaces it after all.  The machine that answers now may have a fresh disk.
                record_left_secrets(self._path, record.stem)
                durable_write.remove_file(record)
        gone = self._list_outgoing_nodes(cluster_dir)
        for record in list_replace_records(self._path):
            if record.stem not in gone:
                # The record is written before flightmode.toml, so nothing else has changed yet.
                await self._refuse_reverted_config(record.stem, gone)
                durable_write.remove_file(record)
                self._report_progress(f"{record.stem} stays: its replacement had not started")
        if gone:
            await self._finish_replacement(cluster_dir, gone)

    async def reinstall(self, name: str, *, force: bool, drop_commits: bool = False) -> None:
        """Reinstall that node at the same address.  Raises like `begin_reinstall` and `finish_pending`."""
        cluster_dir = self.cluster_dir
        if self._is_incoming_node(name):
            return await self._resume_after_reinstall(name)
        require_nothing_pending(
            cluster_dir, [reinstall_record_path(self._path, name), *list_tolerated_records(self._path, name)]
        )
        await begin_reinstall(
            cluster_dir,
            name,
            self._access,
            force=force,
            drop_commits=drop_commits,
            reindex_later=self._reindex_later,
            wait_s=self._wait_s,
            report=self._report,
        )

    async def _resume_after_reinstall(self, name: str) -> None:
        """Resume a replacement whose incoming machine was reinstalled, and accept its new host key."""
        require_ca_key(self.cluster_dir, name)
        forget_host_key(self.cluster_dir.known_hosts, self.cluster_dir.host_of(name))
        record_left_secrets(self._path, name)
        replace_old_certificate(self.cluster_dir, name)
        await self.finish_pending()
        warn_of_left_secrets(name, self._report)

    def _is_incoming_node(self, name: str) -> bool:
        """Whether it is the incoming node of the unfinished replacement."""
        cluster_dir = self.cluster_dir
        gone = self._list_outgoing_nodes(cluster_dir)
        return (
            bool(gone)
            and name
            in cluster_dir.config.nodes.keys() - self._config_with_outgoing(cluster_dir, gone).config.nodes.keys()
        )

    def _list_outgoing_nodes(self, cluster_dir: ClusterDir) -> list[str]:
        """Return the outgoing nodes of the unfinished replacement.

        There are two if the first one's successor was lost before it had joined.
        """
        return [each.stem for each in list_replace_records(self._path) if each.stem not in cluster_dir.config.nodes]

    def _check_can_begin(self, cluster_dir: ClusterDir, exchange: NodeExchange, begun: list[str]) -> None:
        """Raise RequestWrong if an unrelated replacement is unfinished,
        or the new name or address is taken."""
        out = exchange.out
        mine = (replace_record_path(self._path, out), reinstall_record_path(self._path, out))
        theirs = [replace_record_path(self._path, name) for name in begun]
        require_nothing_pending(cluster_dir, but=(*mine, *theirs, *list_tolerated_records(self._path, out, *begun)))
        before = self._config_with_outgoing(cluster_dir, begun).config.nodes if begun else {}
        if out in before:
            require_nothing_pending(cluster_dir)
        if exchange.name in begun:
            text = f"{exchange.name} is being removed: give the new node a different name"
            raise RequestWrong(text, hint="flightmode node replace --help")
        if exchange.name not in cluster_dir.config.nodes:
            refuse_name_of_old_disk(self._path, exchange.name)
        for name, node in {**before, **cluster_dir.config.nodes}.items():
            if canonical_host(node.host) == canonical_host(exchange.settings.host):
                text = f"{node.host} is the address of {name}: the new machine needs a different address"
                if name in cluster_dir.config.nodes:
                    text += f"; for a fresh machine at the same address, run `node replace {name}` without --by"
                    text += f". If you have edited the host of {name}, put its old address back, and repeat this"
                raise RequestWrong(text, hint="flightmode node replace --help")

    async def _refuse_reverted_config(self, stays: str, gone: list[str]) -> None:
        """Raise RequestWrong if somebody has put back the flightmode.toml from before the
        replacement."""
        told = ""
        for place_then in (self.cluster_dir, *(self._load_previous_config(name) for name in gone)):
            try:
                await self._access.check_no_node_moved(place_then)
                return
            except RequestWrong as moved:
                told = told or moved.message
        text = f"the replacement of {stays} has started, but {self._path} is the file from before: "
        text += f"put back the file that the replacement wrote ({told})"
        raise RequestWrong(text, hint=sh(t"flightmode node finish --config {self._path}"))

    async def _finish_replacement(self, cluster_dir: ClusterDir, gone: list[str]) -> None:
        old = self._config_with_outgoing(cluster_dir, gone)
        self._check_certificates(cluster_dir)
        for name in gone:
            await self._hand_over_parts(old, name)
        await self._switch_over_if_outgoing(old, gone)
        newcomers, known = await self._update_etcd_members(cluster_dir, old)
        lost = nodes_without_member(known, cluster_dir.config)
        nodes = [name for name in cluster_dir.config.nodes if name not in lost]
        stayers = [name for name in nodes if name in old.config.nodes]
        apps = await list_reachable_apps(self._access, cluster_dir, report=self._report)
        for name in (*stayers, *apps):
            await self._switch_over_if_outgoing(old, gone)
            try:
                await self._push_config_to_machine(cluster_dir, name, stayers)
            except HostUnfit:
                if name not in apps:
                    raise
                # For an application machine, the later `provision` fixes or reports this.
        for name in gone:
            await self._wait_until_out_of_sync_set(name)
            await self._uninstall_outgoing(old, name)
            revoke_node_certificates(cluster_dir.home, name)
        await clear_old_etcd_state(self._access, cluster_dir, newcomers, report=self._report)
        extra = {name: (build_join_drop_in(member, known, cluster_dir.config),) for name, member in newcomers.items()}
        await self._access.provision(
            cluster_dir, [*nodes, *apps], extra=extra, wait_s=self._wait_s, report=self._report
        )
        for name in gone:
            await end_drains(cluster_dir, name, again="", wait_s=self._wait_s, report=self._report)
            mark_replaced(self._path, name)
            # Delete the record first: a resumed run would need the node's directory.
            durable_write.remove_file(replace_record_path(self._path, name))
            shutil.rmtree(self._path.parent / "nodes" / name, ignore_errors=True)
            for part in load_all_hooks(RolloutHooks):
                for folder in part.list_machine_dirs(self._path.parent, name):
                    shutil.rmtree(folder, ignore_errors=True)
            if left_secrets_record_path(self._path, name).exists():
                warn_of_left_secrets(name, self._report)
        report_lost_nodes(cluster_dir, lost, self._report)

    def _load_previous_config(self, gone: str) -> ClusterDir:
        """Return the configuration from before that replacement,
        with paths relative to flightmode.toml."""
        record, base = replace_record_path(self._path, gone), self._path.absolute().parent
        return ClusterDir(parse_config(record.read_text(), base=base, name=str(record)), self._path)

    def _config_with_outgoing(self, cluster_dir: ClusterDir, gone: list[str]) -> ClusterDir:
        """Return the configuration with all outgoing nodes, and without the incoming ones."""
        befores = [self._load_previous_config(name).config for name in gone]
        nodes = {name: node for each in befores for name, node in each.nodes.items()}
        return ClusterDir(befores[0].model_copy(update={"nodes": nodes}), cluster_dir.path)

    def _check_certificates(self, new: ClusterDir) -> None:
        """Check all machines' certificates now, so that the last step doesn't fail on one.

        Raises BundleMissing, CertificateInvalid.
        """
        toml = self._path.absolute()
        names = [*new.config.nodes, *new.config.provision.apps]
        for name in names:
            load_host_bundle(new.config, toml, name)
        refuse_copy_conflicts(new.config, toml)
        list_expiry_warnings(new.config, toml, names)

    async def _require_healthy_status(self, without: set[str]) -> Status:
        """Return the status if all nodes are healthy, except `without` and those that left etcd.

        Raises RequestWrong.
        """
        cluster_dir = self.cluster_dir
        status = await self._access.fetch_status(cluster_dir)
        silent = [n.name for n in status.nodes if not n.heard and n.name not in without]
        if silent and status.writes is not None:
            async with self._access.connect_to_etcd(cluster_dir, [*cluster_dir.config.nodes]) as members:
                lost = nodes_without_member(await list_members(members), cluster_dir.config)
            silent = [name for name in silent if name not in lost]
        if status.writes is None or silent:
            told = f"; no answer from {', '.join(silent)}" if silent else ""
            text = f"the cluster is not healthy: {status.route}{told}"
            raise RequestWrong(text, hint=sh(t"flightmode status --config {self._path}"))
        return status

    async def _hand_over_parts(self, old: ClusterDir, name: str) -> None:
        """Do it once in each run, because a part may return to that node during an interruption."""
        if name not in self._handed_over:
            for part in load_all_hooks(RolloutHooks):
                await part.hand_over_node(old, name, self._access, self._report)
            self._handed_over.add(name)

    async def _switch_over(self, cluster_dir: ClusterDir, primary: str) -> None:
        """Switch over to another node.  Raises RequestRefused, RequestUnfinished."""

        def led_by_another(status: Status) -> bool:
            return status.writes not in (None, primary)

        await self._access.require_slots_on_standby(cluster_dir)
        self._report_progress(f"switchover: {primary} is the primary")
        request = OperatorRequest("/switchover", {}, SWITCHOVER_WITHIN_S, led_by_another)
        await self._access.submit_request(cluster_dir, request)
        if (await self._access.fetch_status(cluster_dir)).writes == primary:
            raise RequestRefused(f"{primary} is the primary again", hint="flightmode why")

    async def _switch_over_if_outgoing(self, old: ClusterDir, gone: list[str]) -> None:
        """Switch over if an outgoing node is the primary.

        Raises RequestRefused if none can take over.

        It may have taken over again since its handover.  Nodes with the new file don't know it, and
        would neither follow it nor take over from it.
        """
        status = await self._wait_for_status(lambda status: status.writes is not None, "a primary", old)
        primary = str(status.writes)
        if primary not in gone:
            return
        try:
            await self._switch_over(old, primary)
        except RequestRefused as refusal:
            text = (
                f"{primary} can't be removed yet, because it is the primary and no node can take "
                f"over: {refusal.message}. It stays until another node can take over"
            )
            hint = sh(t"flightmode node finish --config {self._path}")
            raise RequestRefused(text, hint=hint) from None

    async def _push_config_to_machine(self, cluster_dir: ClusterDir, name: str, stayers: list[str]) -> None:
        """Give the new flightmode.toml to one remaining machine,
        and wait until the nodes are healthy."""
        host = load_desired_host(cluster_dir, name)
        # A new unit or certificate restarts etcd, so it must wait until the new member has its vote.
        host = replace(host, files=tuple(each for each in host.files if each.path != f"{UNITS}/{ETCD}"))
        if old_ca_path(self._path).exists():
            host = with_ca_files_only(host)
        async with self._access.connect_to_hosts(cluster_dir, [host]) as remotes:
            plans = await plan_all_hosts(cluster_dir.config, [host], remotes, None)
            for words in list_cautions(plans):
                self._report(Caution(words))
            plans = [replace(each, steps=tuple(s for s in each.steps if not s.needs_all_nodes)) for each in plans]
            await run_plans(plans, remotes, NOTHING_NEW, self._report)

        def well(status: Status) -> bool:
            heard = {node.name for node in status.nodes if node.heard}
            return status.writes is not None and heard.issuperset(stayers)

        await self._wait_for_status(well, f"{', '.join(stayers)} to be healthy again")
        node = cluster_dir.config.nodes.get(name)
        if node is not None and node.kind is NodeKind.DATABASE:
            # Its pg_hba.conf lists the nodes.
            await self._access.submit_request(cluster_dir, OperatorRequest("/reload", {"node": name}, self._wait_s))

    async def _update_etcd_members(
        self, cluster_dir: ClusterDir, old: ClusterDir
    ) -> tuple[Mapping[str, int], Sequence[EtcdMember]]:
        """Update etcd's membership.  Return the new members' IDs by name, and all members.

        This must happen before the firewalls close to the outgoing node, which may lead etcd.
        Raises HostUnreachable or HostRefused if the incoming machine is lost.
        """
        held = {
            name: await self._read_etcd_member_id(cluster_dir, name)
            for name in cluster_dir.config.nodes.keys() - old.config.nodes.keys()
        }
        async with self._access.connect_to_etcd(old, [*old.config.nodes]) as members:
            for name in self._list_outgoing_nodes(cluster_dir):
                await withdraw_seat(members, name)
            await remove_stray_member(members, cluster_dir.config)
            newcomers = {
                name: await add_member(members, cluster_dir.config, name, held=number) for name, number in held.items()
            }
            return newcomers, await list_members(members)

    async def _read_etcd_member_id(self, cluster_dir: ClusterDir, name: str) -> int | None:
        """Return the ID of the etcd member whose data the incoming machine has, if any."""
        try:
            return await read_etcd_member_id(self._access, cluster_dir, name)
        except HostUnreachable as away:
            text = (
                f"{away.message}. If {name} is lost, replace it with another machine: `node "
                f"replace {name} --by NEW=HOST`"
            )
            raise HostUnreachable(text, hint="flightmode node replace --help") from None

    async def _wait_until_out_of_sync_set(self, gone: str) -> None:
        """Wait until commits no longer wait for the outgoing node,
        so that its removal delays no client."""

        def spared(status: Status) -> bool:
            others = [n for n in status.nodes if n.streaming and n.name != gone]
            sync = () if status.state is None else status.state.sync
            # If no other standby is streaming yet, waiting gains nothing.
            return status.writes not in (None, gone) and (not others or (bool(sync) and gone not in sync))

        await self._wait_for_status(spared, f"commits to stop waiting for {gone}")

    async def _uninstall_outgoing(self, old: ClusterDir, name: str) -> None:
        """Remove Flightmode from the outgoing machine.  Its data stays, under another name."""
        host = load_desired_host(old, name)
        plan = plan_uninstall(host)
        try:
            async with self._access.connect_to_hosts(old, [host]) as remotes:
                await run_plans([plan], remotes, NOTHING_NEW, self._report)
            self._report(f"{name} has deleted its secrets. If a snapshot has them, run `flightmode secrets renew`")
        except (HostUnreachable, HostRefused, HostKeyChanged, StepFailed) as away:
            # The machine is dead, has a read-only disk, or was replaced.  It can't disturb the
            # cluster: etcd has removed it, and the other firewalls are closed to it.
            self._report_progress(f"could not remove Flightmode from {name}: {away.message}")
            record_left_secrets(self._path, name)

    async def _wait_for_status(
        self, holds: Callable[[Status], bool], what: str, asked: ClusterDir | None = None
    ) -> Status:
        """Poll until the status satisfies `holds`, and return it.  Raises RequestUnfinished."""
        last = "no node has answered"
        async for _ in Poll(self._wait_s, _POLL_S, late_try=False):
            try:
                status = await self._access.fetch_status(asked or self.cluster_dir)
                if holds(status):
                    return status
                last = status.route
            except FlightmodeError as failure:
                last = failure.message
        text = f"waited {self._wait_s:.0f} s for {what}: {last}"
        raise RequestUnfinished(text, hint=sh(t"flightmode node finish --config {self._path}"))

    def _report_progress(self, words: str) -> None:
        self._report(words)


def issue_node_credentials(new: ClusterDir, name: str) -> None:
    """Write the new node's certificate and secrets where `init` puts those of the others.

    Always reissues, because an earlier run may have used another address.
    """
    home, node = new.home, new.config.nodes[name]
    issue_node_certificate(CertificateAuthority.load(home / "ca"), home, name, node.host)
    copy_secrets_to_node_dir(home, name, node.kind)
