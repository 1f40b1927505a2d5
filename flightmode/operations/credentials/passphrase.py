"""Gives the backups a new passphrase.  `backups/new_passphrase.py` is the node's part."""

import json
import shlex
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from flightmode.errors import StepFailed, typed
from flightmode.model.member import NodeKind
from flightmode.model.printable import printable
from flightmode.operations.credentials.renewal_record import RenewalRecord, write_secret
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress import Caution, Report
from flightmode.operations.nodes.reinstall import host_of
from flightmode.operations.rollout.port import Access
from flightmode.pki import private_text, read_secret
from flightmode.provision.apply import plan_all
from flightmode.provision.desired import TOML
from flightmode.provision.service_check import PYTHON
from flightmode.repository import ancestry_file
from flightmode.repository.passphrases import cut_at_passphrase
from flightmode.repository.settings import PASSPHRASE, RENEWALS

WORKER: Final = "flightmode.daemon.passphrase_worker"
_BACKUP_S: Final = 48 * 3600.0


@dataclass(frozen=True, slots=True)
class PassphraseChange:
    """The change to the record's new passphrase."""

    here: ClusterDir
    access: Access
    record: RenewalRecord
    wait_s: float
    report: Report

    async def run(self) -> None:
        """Change it.  May be repeated.  Raises StepFailed, and what `Access.roll` raises."""
        here, new, secrets = self.here, self.record.passphrase, self._home / "secrets"
        if read_secret(secrets, PASSPHRASE) != new:
            for name, node in here.config.nodes.items():
                if node.kind is NodeKind.DATABASE:
                    await self._ask(name, step="hello")
            began = {"passphrase": new, "began_wall_s": self.record.began_wall_s}
            ancestry = await self._ask(await self._find_primary(), step="prepare", **began)
            self._read_stanza(ancestry)
            write_secret(self._home, RENEWALS, ancestry)
            write_secret(self._home, PASSPHRASE, f"{new}\n")
        text = f"{secrets / PASSPHRASE} is new. Replace the copy that you keep elsewhere now: "
        self.report(Caution(f"{text}the old passphrase opens no newer backup."))
        planner = partial(plan_all, here.config, release=None)
        await self.access.roll(
            here, planner, lost=(), goes_on=(), wait_s=self.wait_s, report=self.report
        )
        stanza = self._read_stanza(private_text(secrets / RENEWALS))
        await self._ask(await self._find_primary(), step="finish", stanza=stanza)

    def _read_stanza(self, text: str) -> str:
        """Return the stanza that has the new passphrase.  Raises StepFailed."""
        ancestry = cut_at_passphrase(ancestry_file.load(text) or (), self.record.passphrase)
        if not ancestry:
            raise StepFailed("nothing shows which backups have the new passphrase")
        return ancestry[-1].stanza

    async def _find_primary(self) -> str:
        primary = (await self.access.status(self.here))["writes"]
        if primary is None:
            hint = f"flightmode status --config {typed(self.here.path)}"
            raise StepFailed("no node is the primary", hint=hint)
        return str(primary)

    async def _ask(self, node: str, **request: object) -> str:
        command = shlex.join([PYTHON, "-I", "-m", WORKER, TOML, node])
        given = json.dumps({**request, "wait_s": self.wait_s}).encode()
        async with self.access.remotes(self.here, [host_of(self.here, node)]) as remotes:
            ran = await remotes[node].run(command, stdin=given, within_s=_BACKUP_S)
        if ran.status == 0:
            return ran.out
        why = printable((ran.err.strip().splitlines() or ["no answer"])[-1])
        if f"No module named {WORKER}" in why:
            why = "its release is too old for that. Run `flightmode upgrade` first"
        raise StepFailed(f"{node}: {why}")

    @property
    def _home(self) -> Path:
        return self.here.path.absolute().parent
