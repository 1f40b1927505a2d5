"""Prints what `flightmode init` has guessed, and what to type next."""

from collections.abc import Iterator

from flightmode.cli.output import out, print_json
from flightmode.config.derived.derive_entry_site import DNS_SECRET, site_of
from flightmode.config.derived.derived_values import login_of
from flightmode.model.app.app_paths import SECRETS_FILE
from flightmode.model.app.image_release import IMAGE_COMMAND
from flightmode.operations.backups.init_options import list_missing_key_files
from flightmode.operations.init import NewClusterDir
from flightmode.operations.local.config_file import list_nearby_configs
from flightmode.parts.app.project.draft.description import ProjectDescription
from flightmode.parts.app.project.draft.django import RETRY_MIDDLEWARE
from flightmode.shell_template import sh


def print_init_result(made: NewClusterDir, found: ProjectDescription | None, *, is_renewal: bool, json: bool) -> None:
    """Print the draft of [app], its gaps, and the next steps."""
    directory = made.path.parent
    if is_renewal:
        later = [f"Install the new certificates: flightmode provision{_format_config_option(made)}"]
    else:
        later = list(_list_cluster_next_steps(made) if found is None else _list_app_next_steps(made, found))
    steps = [*made.notes, *(() if is_renewal else _list_dns_next_steps(made)), *later]
    guesses = [] if found is None else _list_guessed_settings(found)
    gaps = [] if found is None else _list_gaps(found)
    if json:
        told = {"directory": str(directory), "nodes": list(made.config.nodes), "next": steps}
        print_json({**told, "guessed": guesses, "warnings": gaps})
        return
    if guesses:
        out.print(
            f"This is a draft from your project's files, which `deploy` checks. Correct it in [app] of {made.path}:"
        )
    for each in guesses:
        out.print(f"  - {each}")
    for each in gaps:
        out.print(f"warning: {each}")
    for name, node in made.config.nodes.items():
        if not is_renewal and (node.ssh_user or node.ssh_port):
            login = login_of(made.config, name)
            out.print(f"{name} is {node.host}. SSH logs in as {login.user}, on port {login.port}.")
    out.print(f"{directory} holds the cluster {made.config.cluster.name}. Next steps:")
    for number, step in enumerate(steps, start=1):
        out.print(f"  {number}. {step}")


def _list_gaps(found: ProjectDescription) -> list[str]:
    lacking = (found.lacks_migration, found.lacks_static, found.lacks_worker, found.lacks_jobs)
    left_out = (f"Left out: {text}" for text in dict.fromkeys(found.left_out))
    return [gap for gap in (*found.unreadable, *found.gaps, *found.start_gaps, *lacking, *left_out) if gap]


def _list_guessed_settings(found: ProjectDescription) -> list[str]:
    settings = {
        "options of the image's build": " ".join(found.image_options),
        "web server": "the image's own" if found.command == IMAGE_COMMAND else found.command,
        **{f'worker "{name}"': command for name, command in found.workers.items()},
        "build": " && ".join(found.build),
        "migration": " && ".join(found.migrate),
        "static files": ", ".join(f"{url} from {folder}" for url, folder in found.static.items()),
        "Debian's packages": ", ".join(found.packages),
        "variables": ", ".join(found.environment),
        "new secrets": ", ".join(found.generated),
    }
    return [*found.guesses, *(f"{name}: {text}" for name, text in settings.items() if text)]


def _list_app_next_steps(made: NewClusterDir, found: ProjectDescription) -> Iterator[str]:
    home, site = made.path.parent, site_of(made.config)
    option = _format_config_option(made)
    if found.lacks_frontend:
        yield found.lacks_frontend
    if found.needed:
        yield f"Set {', '.join(found.needed)} in {home / SECRETS_FILE}. The project seems to have no default."
    elif found.optional:
        yield f"Add your own settings, such as those for mail, to {home / SECRETS_FILE}."
    yield from _list_safety_steps(made)
    yield f"Install the machines: flightmode provision{option}"
    yield f"Check the draft against your built application, and start it: flightmode deploy{option}"
    if site is not None or made.notes:
        yield f"Wait for DNS and the certificate: flightmode entry --wait{option}"
    yield f"See what is left to do: flightmode preflight{option}"
    if found.lacks_retry_middleware:
        yield (
            f'Optional: "{RETRY_MIDDLEWARE}" in MIDDLEWARE runs a request again that a failover has rolled back. '
            "Effects outside the database can repeat: read docs/how-to/retry-requests.md first."
        )


def _list_dns_next_steps(made: NewClusterDir) -> Iterator[str]:
    site, dns = site_of(made.config), made.config.entry.dns
    if site is not None and dns.provider:
        path = made.path.parent / "secrets" / DNS_SECRET
        yield (
            f"Save your token of {dns.provider} for the zone {', '.join(dns.zones)}: "
            f"{sh(t'(umask 077; echo YOUR-TOKEN > {path})')}"
        )
    elif site is not None:
        yield (
            f"Point {', '.join(site.domains)} at {' and '.join(site.machine_by_address)} in your DNS. "
            "Flightmode takes a dead machine's address out only if you add [entry.dns]: flightmode explain entry.dns"
        )


def _list_cluster_next_steps(made: NewClusterDir) -> Iterator[str]:
    option = _format_config_option(made)
    yield from _list_safety_steps(made)
    yield (
        f"Install {', '.join(made.config.nodes)} on bare hosts: flightmode provision{option} "
        f"(or by hand: each host gets its part of {made.path.parent}/nodes/ as /etc/flightmode/)"
    )
    yield f"See what is left to do: flightmode preflight{option}"


def _list_safety_steps(made: NewClusterDir) -> Iterator[str]:
    """They come before `provision`, so that one run installs everything."""
    backup = made.config.backup
    if backup.kind is None and backup.required:
        yield f"Say where backups go, in a table [backup] at the end of {made.path}: flightmode explain backup"
    if paths := list_missing_key_files(made.config, made.path.parent):
        files = " and ".join(sh(t"{path}") for path in paths)
        yield f"Save the access key of the bucket {backup.bucket} in {files}, with mode 0600."
    yield f"Say who gets alerts: flightmode people add owner{_format_config_option(made)}"


def _format_config_option(made: NewClusterDir) -> str:
    is_found = [each.resolve() for each in list_nearby_configs()] == [made.path.resolve()]
    return "" if is_found else sh(t" --config {made.path}")
