"""Makes an edit of the variables in each machine's own flightmode.toml, which restarts nothing.

No service reads those keys (`provision/checks/edits_without_restart.py`).  The copies are edited, and not replaced,
because the owner's file may have other edits that only `provision` can apply.
"""

import base64
from collections.abc import Callable
from typing import Final

from flightmode.errors import HostKeyChanged, HostRefused, HostUnreachable
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.app.machines.links import Connect, failure_output, run_on_each
from flightmode.parts.app.machines.trusted_digests import compute_digest
from flightmode.provision.commands.rename_together import locate_draft, render_quiet_rename
from flightmode.provision.desired.desired_state import TOML
from flightmode.remote.port import RemoteHost

_WITHIN_S: Final = 60.0
_READ: Final = f"[ ! -e {TOML} ] || base64 {TOML}"
_WRITE_DRAFT: Final = f"""set -e
(umask 077; cat > {locate_draft(TOML)})
chown --reference={TOML} {locate_draft(TOML)}
chmod --reference={TOML} {locate_draft(TOML)}"""

HostFailure = HostUnreachable | HostRefused | HostKeyChanged


class HostConfigs:
    """The copies of flightmode.toml on all machines, also on those without the application."""

    def __init__(self, cluster_dir: ClusterDir, connect: Connect) -> None:
        self._cluster_dir = cluster_dir
        self._connect = connect
        self._remotes = dict[str, RemoteHost]()
        self.texts = dict[str, str]()
        """Each machine that has answered, with an empty text if it is not provisioned."""
        self.failures = dict[str, HostFailure]()

    async def read(self) -> None:
        """Log in to all machines at once, and fill `texts` and `failures`."""
        await run_on_each(self._cluster_dir.machines, self._read_machine)

    async def _read_machine(self, name: str) -> None:
        try:
            remote = await self._connect(self._cluster_dir, name)
            self._remotes[name] = remote
            result = await remote.run(_READ, within_s=_WITHIN_S)
        except (HostUnreachable, HostRefused, HostKeyChanged) as failure:
            self.failures[name] = failure
            return
        if result.status == 0:
            self.texts[name] = base64.b64decode(result.out).decode(errors="replace")
        else:
            self.failures[name] = HostRefused(f"{name} can't read {TOML}: {failure_output(result)}")

    async def write(self, edit: Callable[[str], str], report: Report) -> None:
        """Edit each copy.  One that is missed harms nothing, so that is only a warning."""
        names = [name for name, text in self.texts.items() if text]
        causes = await run_on_each(names, lambda name: self._write_machine(name, edit))
        causes |= {name: failure.message for name, failure in self.failures.items()}
        for name, cause in causes.items():
            if cause:
                text = f"{name} keeps its copy of flightmode.toml until the next `flightmode provision`"
                report(Caution(f"{text}, which does no harm. Cause: {cause}"))

    async def _write_machine(self, name: str, edit: Callable[[str], str]) -> str:
        """Return why the copy was not edited, or nothing."""
        before = self.texts[name]
        try:
            after = edit(before)
            if after == before:
                return ""
            command = f"{_WRITE_DRAFT}\n{render_quiet_rename(TOML, compute_digest(before.encode()))}"
            result = await self._remotes[name].run(command, stdin=after.encode(), within_s=_WITHIN_S)
        except (HostUnreachable, HostRefused) as failure:
            return failure.message
        except ValueError as failure:
            return str(failure)
        return "" if result.status == 0 else failure_output(result)

    async def aclose(self) -> None:
        """End the sessions."""
        await run_on_each(self._remotes, lambda name: self._remotes[name].close())
