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
from flightmode.parts.app.release.static import static_store
from flightmode.remote.system_python import module_source_argv
from flightmode.shell_template import sh


def digest_static_setting(config: Config) -> str:
    """Return what tells the catalogs of two values of [app.static] apart."""
    return hashlib.sha256(json.dumps(sorted(config.app.static.items())).encode()).hexdigest()[:16]


@dataclass(frozen=True, slots=True)
class RequireStaticSetting(MachineStep):
    def render(self, config: Config, token: str) -> str:
        return check_static_setting(config.app.instance.root, digest_static_setting(config))


@dataclass(frozen=True, slots=True)
class CollectStaticFiles(MachineStep):
    within_s = LONG_S
    built: tuple[Release, ...]
    needed: tuple[Release, ...]
    target: Release

    def render(self, config: Config, token: str) -> str:
        asked = {
            "folders": config.app.static,
            "setting": digest_static_setting(config),
            "project_link": PROJECT_LINK,
            "built": self.built,
            "needed": self.needed,
            "target": self.target,
        }
        return call_static_store(config.app.instance.root, "collect", json.dumps(asked))


@dataclass(frozen=True, slots=True)
class TransferStaticFiles(MachineStep):
    """It only reads or adds objects, so it holds up no later deploy."""

    within_s = LONG_S
    action: Literal["pack", "unpack", "add"]

    def render(self, config: Config, token: str) -> str:
        return call_static_store(config.app.instance.root, self.action)


@dataclass(frozen=True, slots=True)
class InstallStaticCatalog(LockedStep):
    digest: Digest

    def render_change(self, config: Config) -> str:
        return call_static_store(config.app.instance.root, "install", self.digest)


@dataclass(frozen=True, slots=True)
class ReadEntrySettings(MachineStep):
    def render(self, config: Config, token: str) -> str:
        return f"cat {entry_controller_settings.DIRECTORY}/{entry_controller_settings.SETTINGS}"


def call_static_store(root: str, *words: str) -> str:
    """Run one verb of `static_store.py` for the application in `root`."""
    return join([*module_source_argv(static_store), f"{root}/{STATIC}", *words])


def publish_static_files(root: str) -> str:
    """Let the files of the release that has just become current win over those of the others."""
    return f"[ ! -e {root}/{STATIC}/{static_store.CATALOG} ] || {call_static_store(root, 'publish')}"


def check_static_setting(root: str, setting: str) -> str:
    """Succeed if the newest release of the catalog was collected with this setting."""
    return sh(t"head -c 300 {root}/{STATIC}/{static_store.CATALOG} | grep -qF {setting}")
