"""Gives every machine the static files of the last releases, before any machine switches.

Only the database nodes pass files on.  An application's machine may be compromised, and no other machine can verify
the output of its build.  So its files are served only by itself.
"""

import base64
import hashlib
import json
from collections.abc import Mapping
from dataclasses import dataclass

from flightmode.errors import DeployUnfinished
from flightmode.operations.local.progress_events import Caution
from flightmode.parts.app.machines import steps
from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.links import failure_output, run_on_each
from flightmode.parts.app.machines.state import Problem, Problems
from flightmode.parts.app.project.rules.build_failures import NO_STATIC_FOLDER
from flightmode.parts.app.release.static.catalog import CollectedFolders, StaticInventory, merge_catalogs
from flightmode.parts.app.release.static.steps import (
    CollectStaticFiles,
    InstallStaticCatalog,
    ReadEntrySettings,
    RequireStaticSetting,
    TransferStaticFiles,
    digest_static_setting,
)
from flightmode.store import codec


@dataclass(frozen=True, slots=True)
class StaticFiles:
    """The static files on the application's machines."""

    machines: DeployMachines

    @property
    def _folders(self) -> Mapping[str, str]:
        return self.machines.config.app.static

    async def are_outdated(self) -> bool:
        """Whether a machine has not got the files that [app.static] names."""
        if not (self._folders and self.machines.record.good):
            return False
        names = self.machines.present_names
        answers = await run_on_each(names, lambda name: self.machines.run_step(name, RequireStaticSetting()))
        return any(result.status != 0 for result in answers.values())

    async def sync_to_machines(self, release: str, *, is_new: bool) -> Problems:
        """Share the files on locked machines, and return why a new release must not start.

        For a release that is not new, problems are only warnings: it may predate [app.static], and a rollback is
        urgent.
        """
        if not self._folders:
            return {}
        try:
            inventories = await run_on_each(
                self.machines.present_names, lambda name: self._collect_inventory(name, release)
            )
            problems = self._check_folders(inventories, release) or self._find_unshared_files(inventories, release)
            if problems and is_new:
                return problems
            for problem in dict.fromkeys(problems.values()):
                self.machines.report(Caution(f"{release}: {problem.text}"))
            await self._distribute(inventories, release)
        except DeployUnfinished as failure:
            if is_new:
                raise
            self.machines.report(Caution(f"Static files may be missing: {failure.message}"))
        return {}

    def _list_sources(self, name: str) -> list[str]:
        """Return the machines whose files this one serves.  The first one wins a URL."""
        nodes = [other for other in self.machines.present_names if self.machines.is_node(other)]
        return nodes if name in nodes else [*nodes, name]

    def _list_needed_releases(self, release: str) -> list[str]:
        currents = (machine.current for machine in self.machines.present if machine.current)
        return [*self.machines.record.history[-2:], *currents, release]

    async def _collect_inventory(self, name: str, release: str) -> StaticInventory:
        built = tuple(sorted(self.machines.seen[name].built))
        collect = CollectStaticFiles(built, tuple(self._list_needed_releases(release)), release)
        answer = await self._call_static_store(name, collect)
        return codec.from_data(StaticInventory, json.loads(answer))

    def _check_folders(self, inventories: Mapping[str, StaticInventory], release: str) -> Problems:
        """Warn of links that are left out, and return each machine's missing folder."""
        collected = _select_release(inventories, release)
        if outside := sorted({url for folders in collected.values() for url in folders.outside}):
            more = f" and {len(outside) - 1} more" if outside[1:] else ""
            text = f"Not served: {outside[0]!r}{more}. A link must stay inside its static folder"
            self.machines.report(Caution(f"{text}, so let the build copy these files."))
        problems = {}
        for name, folders in collected.items():
            if folders.missing:
                prefix = folders.missing[0]
                problems[name] = Problem(f'{NO_STATIC_FOLDER} "{self._folders[prefix]}" for {prefix} after the build')
        return problems

    def _find_unshared_files(self, inventories: Mapping[str, StaticInventory], release: str) -> Problems:
        """Name a file of each machine's build that another would not serve.  Its pages would break."""
        built = {name: folders.files for name, folders in _select_release(inventories, release).items()}
        problems = {}
        for other in built:
            served = {url for source in self._list_sources(other) for url in built.get(source, ())}
            for name, files in built.items():
                if lacking := files.keys() - served:
                    problems[name] = Problem(
                        f"its build has the static file {min(lacking)!r}, but that of {other} has not. No machine "
                        "takes files from an application's machine, so let your build make the same names each time"
                    )
        return problems

    async def _distribute(self, inventories: Mapping[str, StaticInventory], release: str) -> None:
        needed = self._list_needed_releases(release)
        digests = dict[str, str]()

        async def send(name: str) -> None:
            sources = {source: inventories[source] for source in self._list_sources(name)}
            catalog = merge_catalogs([*sources.values()], digest_static_setting(self.machines.config), needed)
            lacking = {digest for entry in catalog for digest in entry.files.values()} - inventories[name].objects
            for source, inventory in sources.items():
                if available := lacking & inventory.objects:
                    self.machines.report(f"{name}: copying {len(available)} static files from {source}")
                    packed = await self._call_static_store(
                        source, TransferStaticFiles("pack"), "\n".join(available).encode()
                    )
                    await self._call_static_store(name, TransferStaticFiles("unpack"), base64.b64decode(packed))
                    lacking -= available
            text = json.dumps([codec.to_data(entry) for entry in catalog]).encode()
            digests[name] = hashlib.sha256(text).hexdigest()
            await self._call_static_store(name, TransferStaticFiles("add"), text)

        async def install(name: str) -> None:
            if problem := await self.machines.try_step(name, InstallStaticCatalog(digests[name])):
                raise DeployUnfinished(f"{name} can't serve the static files:\n{problem.text}")

        await run_on_each(inventories, send)
        await run_on_each(inventories, install)
        await run_on_each(inventories, self._warn_of_unknown_prefix)

    async def _warn_of_unknown_prefix(self, name: str) -> None:
        result = await self.machines.run_step(name, ReadEntrySettings())
        # Without the file, the machine has no entry.
        unknown = [prefix for prefix in self._folders if json.dumps(prefix) not in result.out]
        if unknown and result.status == 0:
            text = f"The entry of {name} does not serve {unknown[0]} yet."
            self.machines.report(Caution(f"{text} Run `flightmode provision`."))

    async def _call_static_store(self, name: str, step: steps.MachineStep, stdin: bytes | None = None) -> str:
        result = await self.machines.run_step(name, step, stdin)
        if result.status != 0:
            raise DeployUnfinished(f"{name} can't prepare the static files:\n{failure_output(result)}")
        return result.out


def _select_release(inventories: Mapping[str, StaticInventory], release: str) -> dict[str, CollectedFolders]:
    """Return the folders of one release, for each machine that has collected them."""
    return {name: inventory.found[release] for name, inventory in inventories.items() if release in inventory.found}
