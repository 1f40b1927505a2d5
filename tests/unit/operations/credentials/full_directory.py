"""The directory of a cluster that has backups, an application, an entry, the cache and more."""

import tomllib
from pathlib import Path

import tomlkit
from typer.testing import CliRunner

from flightmode.cli.main import app
from flightmode.model.app.uploads import KEY_FILES, STAGING_KEY_FILES
from flightmode.operations.local.cluster_dir import ClusterDir, load_cluster_dir
from flightmode.operations.nodes.reinstall import load_desired_host
from flightmode.pki import create_missing_secrets, write_private
from flightmode.provision.desired.desired_state import DesiredHost

_NODES = ("--database", "ams=10.0.0.1", "--database", "fra=10.0.0.2", "--witness", "wit=10.0.0.3")
_MORE = """
[api]
token = true
[provision.apps.web]
host = "10.0.0.4"
[backup]
kind = "s3"
endpoint = "s3.example.org"
bucket = "backups"
region = "here"
[status_page]
endpoint = "s3.example.org"
bucket = "status"
region = "here"
[cache]
memory_mb = 64
[entry]
domains = ["shop.example.org"]
acme_directory = "https://127.0.0.1:14000/dir"
[app]
command = "gunicorn shop.wsgi"
[app.staging]
domain = "staging.example.org"
[uploads]
endpoint = "s3.example.org"
bucket = "uploads"
staging_bucket = "trials"
[people.jo]
name = "Jo"
"""


def make_full_directory(home: Path, more: str = "") -> Path:
    """Make it with every file that `provision` would add, and return its flightmode.toml."""
    made = CliRunner().invoke(app, ["init", str(home), *_NODES])
    assert made.exit_code == 0, made.output
    toml = home / "flightmode.toml"
    settings = tomllib.loads(toml.read_text()) | tomllib.loads(_MORE) | tomllib.loads(more)
    toml.write_text(tomlkit.dumps(settings))
    create_missing_secrets(home / "secrets", ("backup-key-id", "backup-key", "status-key-id", "status-key"))
    create_missing_secrets(home / "secrets", (*KEY_FILES, *STAGING_KEY_FILES))
    write_private(home / "secrets" / "people-jo", "ntfy://127.0.0.1/a-secret-word\n")
    list_hosts(load_cluster_dir(toml))
    return toml


def list_hosts(here: ClusterDir) -> list[DesiredHost]:
    return [load_desired_host(here, name) for name in here.machines]
