"""`flightmode ci`: the secrets with which CI deploys."""

import asyncio
import time
from typing import Annotated

import typer

from flightmode.cli.options import AsJson, ConfigPath
from flightmode.cli.output import err, out, print_json
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, load_cluster_dir
from flightmode.operations.rollout.network_access import NETWORK
from flightmode.parts.app.deploy.ci.admission import add_ci_secret, is_from_earlier_authority, remove_ci_secret
from flightmode.parts.app.deploy.ci.secret import SECRET_VARIABLE
from flightmode.pki.ci_certificate_allowlist import read_unrevoked_ci_certificates

ci = typer.Typer(name="ci", help="Manage the secrets that let CI deploy.", no_args_is_help=True)

Name = Annotated[str, typer.Argument(help="A short name for the secret: github, gitlab.", metavar="NAME")]


@ci.callback()
def _ci_group() -> None:
    """Let CI deploy, with a secret of its own.

    With that secret in FLIGHTMODE_DEPLOY_SECRET, `deploy`, `rollback`, `releases` and `status` need no SSH key and
    no cluster directory. It works for no other command. With --config, they ignore it.
    """


@ci.command()
def add(name: Name, config: ConfigPath = DEFAULT_CONFIG, json: AsJson = False) -> None:
    """Create a secret for CI, and print it once.

    Standard output gets only the secret. Every database node must answer. Nothing restarts. A job with the secret
    can run code as your application, and so read its data.
    """
    cluster_dir = load_cluster_dir(config)
    secret = asyncio.run(add_ci_secret(cluster_dir, NETWORK, name))
    if json:
        print_json({"name": name, "secret": secret})
    else:
        print(secret, flush=True)
    err.print(f"Every database node admits {name}. Store the secret in your CI as {SECRET_VARIABLE}.")
    if cluster_dir.config.provision.api_clients:
        err.print("The nodes answer only the networks in provision.api_clients. CI must run in one of them.")


@ci.command("list")
def listed(config: ConfigPath = DEFAULT_CONFIG, json: AsJson = False) -> None:
    """List the names of the current CI secrets."""
    cluster_dir = load_cluster_dir(config)
    certificates = read_unrevoked_ci_certificates(cluster_dir.home / "secrets")
    outdated = {name for name, facts in certificates.items() if is_from_earlier_authority(cluster_dir, facts)}
    if json:
        print_json(
            [
                {"name": name, "added_wall_s": facts.added_wall_s, "outdated": name in outdated}
                for name, facts in certificates.items()
            ]
        )
        return
    for name, facts in certificates.items():
        day = time.strftime("%Y-%m-%d", time.gmtime(facts.added_wall_s))
        advice = ", under an earlier CA: remove it, and add it again" if name in outdated else ""
        out.print(f"{name}: added on {day}{advice}")
    if not certificates:
        out.print("CI has no secret: flightmode ci add github")


@ci.command()
def remove(name: Name, config: ConfigPath = DEFAULT_CONFIG, json: AsJson = False) -> None:
    """Revoke a secret, and check that every database node refuses it.

    Nothing restarts, and other secrets keep working. A deploy that was already accepted continues. The
    application's machines delete their build cache, and reuse no bytecode of their present releases. If a machine
    is unreachable, the others still refuse the secret, but the command fails; repeat it later.
    """
    asyncio.run(remove_ci_secret(load_cluster_dir(config), NETWORK, name))
    if json:
        print_json({"removed": name})
    else:
        out.print(f"Every database node refuses the secret {name}.")
        out.print("Replace every copy of this directory: `provision` refuses the older ones.")
