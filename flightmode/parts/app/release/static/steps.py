"""The steps that keep the static files on one machine.  Each may be repeated.  Pure."""

import hashlib
import json
from dataclasses import dataclass
from shlex import join
from typing import Literal

from flightmode.config import Config
from flightmode.model.app.app_paths import PROJECT_LINK
from flightmode.model.web import entry_controller_settings
from flightmode.model.web.nginx_paths import STATIC
from flightmode.parts.app.machines.steps import LONG_S, Digest, LockedStep, MachineStep, Release
from flightmode.parts.app.release.image.steps import copy_static_folders
from flightmode.parts.app.release.static import static_store
from flightmode.remote.system_python import module_source_argv
from flightmode.shell_template import sh


@dataclass(frozen=True, slots=True)
class RequireStaticSetting(MachineStep):
    """Succeed if the catalog's newest release was collected with today's [app.static]."""

    def render(self, config: Config, token: str) -> str:
        root = config.app.instance.root
        return sh(t"head -c 300 {root}/{STATIC}/{static_store.CATALOG} | grep -qF {digest_static_setting(config)}")


@dataclass(frozen=True, slots=True)
class CollectStaticFiles(LockedStep):
    """Copy the releases' static files into the machine's store, and print its `StaticInventory`."""

    built: tuple[Release, ...]
    needed: tuple[Release, ...]
    target: Release

    def render_change(self, config: Config) -> str:
        request = {
            "folders": config.app.static,
            "setting": digest_static_setting(config),
            "project_link": PROJECT_LINK,
            "built": self.built,
            "needed": self.needed,
            "target": self.target,
        }
        collect = call_static_store(config.app.instance.root, "collect", json.dumps(request))
        if not config.app.static:
            return collect
        return f"{copy_static_folders(config, self.built, self.target, digest_static_setting(config))}\n{collect}"


@dataclass(frozen=True, slots=True)
class TransferStaticFiles(MachineStep):
    """Print objects (`pack`), or store those on standard input (`unpack`, or `add` for a single one).

    It only reads or adds objects, so it need not delay a later deploy as a `LockedStep` would.
    """

    within_s = LONG_S
    action: Literal["pack", "unpack", "add"]

    def render(self, config: Config, token: str) -> str:
        return call_static_store(config.app.instance.root, self.action)


@dataclass(frozen=True, slots=True)
class InstallStaticCatalog(LockedStep):
    """Make the object with this digest the catalog, serve its files, and delete all other objects."""

    digest: Digest

    def render_change(self, config: Config) -> str:
        return call_static_store(config.app.instance.root, "install", self.digest)


@dataclass(frozen=True, slots=True)
class ReadEntrySettings(MachineStep):
    """Print the settings of the machine's entry, which name the static prefixes that it serves."""

    def render(self, config: Config, token: str) -> str:
        return f"cat {entry_controller_settings.DIRECTORY}/{entry_controller_settings.SETTINGS}"


def publish_static_files(root: str) -> str:
    """Return the command that gives the new current release's files precedence over those of other releases."""
    return f"[ ! -e {root}/{STATIC}/{static_store.CATALOG} ] || {call_static_store(root, 'publish')}"


def digest_static_setting(config: Config) -> str:
    """Return a digest of [app.static].  The catalog records it, so that a changed setting is noticed."""
    return hashlib.sha256(json.dumps(sorted(config.app.static.items())).encode()).hexdigest()[:16]


def call_static_store(root: str, *words: str) -> str:
    """Return the command that runs one verb of `static_store.py` for the application in `root`."""
    return join([*module_source_argv(static_store), f"{root}/{STATIC}", *words])
