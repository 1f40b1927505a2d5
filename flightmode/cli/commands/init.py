"""`flightmode init`: a new cluster's file, certificates and passwords, in one directory."""

from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer

from flightmode.cli.backup_key_dialog import ask_for_backup_key
from flightmode.cli.init_report import print_init_result
from flightmode.cli.progress import make_progress_printer
from flightmode.model.hosts.api_and_ssh_address import SSH_PORT, SSH_USER
from flightmode.operations.backups.init_options import BackupOptions, build_backup_table, list_missing_key_files
from flightmode.operations.init import ADVISED_POSTGRES, build_node_settings, create_cluster_dir, reissue_certificates
from flightmode.operations.local.keyless_copy import refuse_keyless_copy
from flightmode.parts.app.project.init_options import SiteOptions, describe_site

App = Annotated[
    Path | None,
    typer.Option(
        "--app",
        metavar="DIRECTORY",
        help="Your project, in a git repository. The application's settings are drafted from its last commit, "
        "without running it.",
    ),
]
Dockerfile = Annotated[
    str | None,
    typer.Option(
        "--dockerfile",
        metavar="PATH",
        help="With --app: deploy images of this Dockerfile. Default: the project's Dockerfile for production, if any.",
    ),
]
FromSource = Annotated[
    bool, typer.Option("--from-source", help="With --app: build on the machines, even if there is a Dockerfile.")
]
SkipUnreadable = Annotated[
    bool, typer.Option("--skip-unreadable", help="With --app: draft without the project's files that can't be parsed.")
]
Domains = Annotated[
    list[str] | None, typer.Option("--domain", metavar="NAME", help="A name of your site; may be repeated.")
]
DnsProvider = Annotated[
    str,
    typer.Option(
        "--dns",
        metavar="PROVIDER",
        help="Your DNS provider, like cloudflare. Without it, you manage the records yourself, and there is no "
        "DNS failover.",
    ),
]
DnsZones = Annotated[
    list[str] | None, typer.Option("--dns-zone", metavar="ZONE", help="Its zone. Default: the registered domain.")
]
BackupBucket = Annotated[
    str,
    typer.Option(
        "--backup-bucket",
        metavar="NAME",
        help="The S3 bucket for backups. It must exist. At a terminal, you are asked for its access key.",
    ),
]
BackupEndpoint = Annotated[
    str, typer.Option("--backup-endpoint", metavar="HOST", help="Its host, like s3.eu-central-1.amazonaws.com.")
]
BackupRegion = Annotated[str, typer.Option("--backup-region", metavar="REGION", help="Its region. Default: us-east-1.")]
NoBackups = Annotated[
    bool, typer.Option("--no-backups", help="You want no backups. Otherwise a cluster without them is not green.")
]
Postgres = Annotated[
    int,
    typer.Option(
        "--postgres",
        envvar="FLIGHTMODE_NEW_POSTGRES",
        metavar="MAJOR",
        help="The version of PostgreSQL. An adopted server keeps its own.",
    ),
]
Adopt = Annotated[
    str | None,
    typer.Option(
        "--adopt",
        metavar="[HOST:]DATA_DIR",
        help="Adopt the PostgreSQL in this data directory, on the first database node. "
        "With HOST, it is inspected over SSH and keeps running meanwhile. Refused, with "
        "the reason, if it can't be adopted safely.",
    ),
]
SshUser = Annotated[
    str | None,
    typer.Option(help="The SSH user of hosts without USER@. It needs sudo. Default: as in ~/.ssh/config, or root."),
]
SshPort = Annotated[
    int | None, typer.Option(help="The SSH port of hosts without :PORT. Default: as in ~/.ssh/config, or 22.")
]


def init(
    directory: Annotated[Path, typer.Argument(help="The output directory; created if necessary.")] = Path(
        "flightmode-cluster"
    ),
    name: Annotated[str, typer.Option("--name", help="The cluster's name.")] = "main",
    database: Annotated[
        list[str] | None, typer.Option("--database", metavar="NAME=HOST", help="A database node; give it twice.")
    ] = None,
    witness: Annotated[str, typer.Option("--witness", metavar="NAME=HOST", help="The witness.")] = "wit=10.0.0.3",
    app: App = None,
    dockerfile: Dockerfile = None,
    from_source: FromSource = False,
    skip_unreadable: SkipUnreadable = False,
    domain: Domains = None,
    dns: DnsProvider = "",
    dns_zone: DnsZones = None,
    backup_bucket: BackupBucket = "",
    backup_endpoint: BackupEndpoint = "",
    backup_region: BackupRegion = "",
    no_backups: NoBackups = False,
    postgres: Postgres = ADVISED_POSTGRES,
    adopt: Adopt = None,
    ssh_user: SshUser = None,
    ssh_port: SshPort = None,
    ssh_key: Annotated[
        Path | None, typer.Option("--ssh-key", help="The private key. Default: keys in ssh-agent and ~/.ssh.")
    ] = None,
    renew: Annotated[bool, typer.Option("--renew", help="Issue new certificates from the directory's CA.")] = False,
    json: Annotated[bool, typer.Option("--json", help="Print JSON.")] = False,
) -> None:
    """Write a short flightmode.toml, and create the cluster's certificates and passwords.

    HOST is an IP address, USER@ADDRESS:PORT, or an alias of ~/.ssh/config. Existing files are never overwritten.
    With --app and --domain, it also drafts your application's settings and reports its guesses. Keep ca/ and
    operator/ private, because anybody with ca.key can impersonate a node. If the certificates have expired, use
    --renew on that directory, then `flightmode provision`.
    """
    refuse_keyless_copy(directory / "flightmode.toml")
    if renew:
        made, project = reissue_certificates(directory), None
    else:
        refuse_keyless_copy(directory.parent / "flightmode.toml")
        options = {"ssh_user": ssh_user, "ssh_port": ssh_port}
        nodes = build_node_settings(database or ["ams=10.0.0.1", "fra=10.0.0.2"], witness, options)
        login = (SSH_USER if ssh_user is None else ssh_user, SSH_PORT if ssh_port is None else ssh_port, ssh_key)
        report = make_progress_printer(json=json)
        site = SiteOptions(
            app, tuple(domain or ()), dns, tuple(dns_zone or ()), dockerfile, from_source, skip_unreadable
        )
        backups = build_backup_table(BackupOptions(backup_bucket, backup_endpoint, backup_region, no_backups))
        extra, project = describe_site(site, directory)
        extra = replace(extra, tables={**extra.tables, **backups})
        made = create_cluster_dir(
            directory, name, nodes, adopt=adopt, login=login, report=report, postgres_major=postgres, extra=extra
        )
        ask_for_backup_key([] if json else list_missing_key_files(made.config, directory))
    print_init_result(made, project, is_renewal=renew, json=json)
