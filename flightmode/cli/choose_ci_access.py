"""Chooses between the secret for CI and the cluster's directory, for every verb that works with both."""

import typer

from flightmode.parts.app.deploy.ci.secret import CiAccess, load_ci_access


def choose_ci_access(context: typer.Context) -> CiAccess | None:
    """Return the secret from the environment, unless --config names a cluster.  Raises CiSecretInvalid.

    The secret may be that of another cluster.
    """
    source = context.get_parameter_source("config")
    return None if source is not None and source.name == "COMMANDLINE" else load_ci_access()
