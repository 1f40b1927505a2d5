"""Gives the backups a new passphrase.  `backups/new_passphrase.py` is the node's part."""

import json
from dataclasses import dataclass
from functools import partial
from typing import Final

from flightmode.backups.pgbackrest.ancestry import ancestry_up_to_passphrase, load_ancestry
from flightmode.backups.pgbackrest.settings import PASSPHRASE, RENEWALS
from flightmode.errors import StepFailed
from flightmode.model.cluster.member import NodeKind
from flightmode.model.hosts.host_process_releases import RELEASE_PYTHON
from flightmode.model.text.printable import escape_unprintable
from flightmode.operations.credentials.renewal_record import RenewalRecord, write_secret
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.operations.nodes.reinstall import load_desired_host
from flightmode.operations.rollout.machine_access_interface import ClusterAccess
from flightmode.pki import read_private_text, read_secret
from flightmode.provision.apply import plan_all_hosts
from flightmode.provision.desired.desired_state import TOML
from flightmode.shell_template import sh

WORKER: Final = "flightmode.daemon.passphrase_worker"
_BACKUP_S: Final = 48 * 3600.0


@dataclass(frozen=True, slots=True)
class PassphraseChange:
    """The change to the record's new passphrase."""

    cluster_dir: ClusterDir
    access: ClusterAccess
    record: RenewalRecord
    wait_s: float
    report: Report

    async def run(self) -> None:
        """Change it.  May be repeated.  Raises StepFailed, and what `ClusterAccess.roll_out` raises."""
        cluster_dir, new, secrets = self.cluster_dir, self.record.passphrase, self.cluster_dir.home / "secrets"
        if read_secret(secrets, PASSPHRASE) != new:
            for name, node in cluster_dir.config.nodes.items():
                if node.kind is NodeKind.DATABASE:
                    await self._run_worker_on_node(name, step="hello")
            began = {"passphrase": new, "began_wall_s": self.record.began_wall_s}
            ancestry = await self._run_worker_on_node(await self._find_primary(), step="prepare", **began)
            self._parse_new_stanza(ancestry)
            write_secret(self.cluster_dir.home, RENEWALS, ancestry)
            write_secret(self.cluster_dir.home, PASSPHRASE, f"{new}\n")
        text = f"{secrets / PASSPHRASE} is new. Replace the copy that you keep elsewhere now: "
        self.report(Caution(f"{text}the old passphrase opens no newer backup."))
        planner = partial(plan_all_hosts, cluster_dir.config, release=None)
        await self.access.roll_out(cluster_dir, planner, lost=(), goes_on=(), wait_s=self.wait_s, report=self.report)
        stanza = self._parse_new_stanza(read_private_text(secrets / RENEWALS))
        await self._run_worker_on_node(await self._find_primary(), step="finish", stanza=stanza)

    def _parse_new_stanza(self, text: str) -> str:
        """Return the stanza that has the new passphrase.  Raises StepFailed."""
        ancestry = ancestry_up_to_passphrase(load_ancestry(text) or (), self.record.passphrase)
        if not ancestry:
            raise StepFailed("nothing shows which backups have the new passphrase")
        return ancestry[-1].stanza

    async def _find_primary(self) -> str:
        primary = (await self.access.fetch_status(self.cluster_dir)).writes
        if primary is None:
            hint = sh(t"flightmode status --config {self.cluster_dir.path}")
            raise StepFailed("no node is the primary", hint=hint)
        return str(primary)

    async def _run_worker_on_node(self, node: str, **request: object) -> str:
        command = sh(t"{RELEASE_PYTHON:raw} -I -m {WORKER} {TOML} {node}")
        given = json.dumps({**request, "wait_s": self.wait_s}).encode()
        async with self.access.connect_to_hosts(
            self.cluster_dir, [load_desired_host(self.cluster_dir, node)]
        ) as remotes:
            ran = await remotes[node].run(command, stdin=given, within_s=_BACKUP_S)
        if ran.status == 0:
            return ran.out
        why = escape_unprintable((ran.err.strip().splitlines() or ["no answer"])[-1])
        raise StepFailed(f"{node}: {why}")
