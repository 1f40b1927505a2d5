"""The shell commands that run `static_store.py` on a machine.  Pure."""

from shlex import join

from flightmode.model.web.nginx_paths import STATIC
from flightmode.parts.app.operations import static_store
from flightmode.remote.system_python import module_source_argv


def call_store(root: str, *words: str) -> str:
    """Run one verb for the application in `root`."""
    return join([*module_source_argv(static_store), f"{root}/{STATIC}", *words])


def publish_current_release(root: str) -> str:
    """Let the files of the release that has just become current win over those of the others."""
    return f"[ ! -e {root}/{STATIC}/{static_store.CATALOG} ] || {call_store(root, 'publish')}"


def check_catalog_setting(root: str, setting: str) -> str:
    """Succeed if the newest release of the catalog was collected with this setting."""
    return f"head -c 300 {root}/{STATIC}/{static_store.CATALOG} | grep -qF {setting}"
