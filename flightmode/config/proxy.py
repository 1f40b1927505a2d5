"""[proxy] of flightmode.toml: the connection pool that runs next to an application."""

from typing import Any, Literal

from pydantic import Field

from flightmode.config.section import Location, Section, seconds_field
from flightmode.config.string_patterns import HBA_FROM, LINE, LISTEN, TEXT, Line, SettingName, Text

PoolMode = Literal["transaction", "session", "statement"]
ReplayMode = Literal["off", "outcome", "strict", "full"]


class ProxyPool(Section):
    """Pool settings for one database. Settings that you omit come from [proxy]."""

    pool_mode: PoolMode | None = Field(default=None, description="See `proxy.pool_mode`.")
    replay: ReplayMode | None = Field(default=None, description="See `proxy.replay`.")
    pool_size: int | None = Field(default=None, ge=1, le=10_000, description="See `proxy.pool_size`.")
    min_pool_size: int | None = Field(default=None, ge=0, le=10_000, description="See `proxy.min_pool_size`.")
    reserve: int | None = Field(default=None, ge=0, le=10_000, description="See `proxy.reserve`.")
    max_db_connections: int | None = Field(
        default=None, ge=0, le=100_000, description="See `proxy.max_db_connections`."
    )
    query_wait_s: float | None = Field(
        default=None, ge=0, le=3600, allow_inf_nan=False, description="See `proxy.query_wait_s`."
    )
    max_clients: int | None = Field(
        default=None, ge=1, le=1_000_000, description="See `proxy.max_clients_per_database`."
    )
    dbname: str | None = Field(
        default=None, min_length=1, pattern=LINE, description="The database's name on the server, if it differs."
    )
    user: str | None = Field(
        default=None,
        min_length=1,
        pattern=LINE,
        description="The role that logs in to the server, regardless of the client's user. All "
        "clients share this role's pool and privileges.",
    )
    secret_file: Location | None = Field(
        default=None,
        description="A file with the password of `user` on one line, mode 0600. Default: the password in `users_file`.",
    )
    settings: dict[SettingName, Text] = Field(
        default={}, description="PostgreSQL settings that each session starts with."
    )


def _user_timeout_field(le: float) -> Any:
    """Return the field for a timeout that one user can override."""
    words = "Overrides the `[proxy]` setting for clients of this user."
    return Field(default=None, ge=0, le=le, allow_inf_nan=False, description=words)


class ProxyUser(Section):
    """Limits for one user."""

    pool_mode: PoolMode | None = Field(default=None, description="See `proxy.pool_mode`.")
    replay: ReplayMode | None = Field(default=None, description="See `proxy.replay`.")
    max_connections: int = Field(
        default=0, ge=0, le=1_000_000, description="Maximum number of clients for this user; 0: no limit."
    )
    max_servers: int = Field(
        default=0,
        ge=0,
        le=100_000,
        description="Maximum number of server connections for this user, across all databases; 0: no limit.",
    )
    pool_size: int | None = Field(
        default=None, ge=1, le=10_000, description="Overrides the database's setting for this user."
    )
    reserve: int | None = Field(
        default=None, ge=0, le=10_000, description="Overrides the database's setting for this user."
    )
    query_wait_s: float | None = _user_timeout_field(3600)
    client_idle_s: float | None = _user_timeout_field(864000)
    idle_in_transaction_s: float | None = _user_timeout_field(86400)
    query_s: float | None = _user_timeout_field(86400)


class ProxyRule(Section):
    """Which clients may connect from where. The first matching rule decides."""

    type: Literal["local", "host", "hostssl", "hostnossl"] = Field(default="host", description="As in pg_hba.conf.")
    database: str = Field(default="all", min_length=1, pattern=LINE, description="Database names, or `all`.")
    user: str = Field(default="all", min_length=1, pattern=LINE, description="Role names, or `all`.")
    address: str | None = Field(
        default=None,
        pattern=HBA_FROM,
        description="The client addresses, like 10.0.0.0/8, or `all`. Default: any address.",
    )
    method: Literal["scram-sha-256", "md5", "cert", "trust", "reject"] = Field(
        default="scram-sha-256", description="How clients authenticate."
    )


class ProxyAuthQuery(Section):
    """Looks up the secrets of users in the database if they are not in `users_file`."""

    user: str = Field(
        min_length=1,
        pattern=LINE,
        description="The role that runs the query. It should be able to read the secrets and nothing else.",
    )
    secret_file: Location = Field(description="A file with that role's password on one line, mode 0600.")
    database: str = Field(
        default="postgres", min_length=1, pattern=LINE, description="The database in which the query runs."
    )
    sql: str = Field(
        default="SELECT rolpassword FROM pg_authid WHERE rolname = $1 AND rolcanlogin "
        "AND (rolvaliduntil IS NULL OR rolvaliduntil > now())",
        min_length=1,
        pattern=TEXT,
        description="The query: `$1` is the user name, and the last column is the secret. The "
        "`search_path` is only `pg_catalog`, so qualify your own functions with their schema.",
    )


class Proxy(Section):
    """The connection pool that runs next to an application: `flightmode proxy`."""

    host: str = Field(
        default="127.0.0.1",
        min_length=1,
        max_length=253,
        pattern=LISTEN,
        description="The address to listen on. Any address other than loopback needs `tls_cert` and `tls_key`.",
    )
    port: int = Field(default=6432, ge=1, le=65535, description="The port to listen on.")
    socket_dir: Location | None = Field(
        default=None,
        description="Also listen on `.s.PGSQL.<port>` in this directory, which containers can "
        "mount. It is created if it is missing, and never removed.",
    )
    tls_cert: Location | None = Field(
        default=None, description="The certificate that clients see. Setting it enables TLS."
    )
    tls_key: Location | None = Field(default=None, description="The private key of `tls_cert`, mode 0600.")
    tls_client_ca: Location | None = Field(
        default=None, description="The CA that signs client certificates, for the method `cert`."
    )
    users_file: Location | None = Field(
        default=None,
        description='A file with one user per line: `"name" "password or SCRAM secret"`, mode '
        "0600. Without this file, the only user is `app`, with the password that `init` generated.",
    )
    pool_mode: PoolMode = Field(
        default="transaction",
        description="When a server connection returns to the pool: after each transaction, statement, or session.",
    )
    replay: ReplayMode = Field(
        default="strict",
        description="What the proxy does for a transaction whose server is lost. `outcome`: it "
        "finds out whether the transaction has committed. `strict`: it also runs the transaction "
        "again, unless it is a block that has written. `full` means the same as `strict`. "
        "A user's setting overrides the database's.",
    )
    server_library: bool = Field(
        default=True,
        description="Whether the proxy loads Flightmode's library into its sessions in PostgreSQL. Turn it off only "
        "if it crashes. Without it, a failover can leave commits in doubt, and `status` shows FM676.",
    )
    pool_size: int = Field(
        default=20,
        ge=1,
        le=10_000,
        description="Server connections for each database and user. Pages get a tenth more if workers hold all.",
    )
    min_pool_size: int = Field(
        default=0, ge=0, le=10_000, description="How many server connections of a pool stay open even when idle."
    )
    reserve: int = Field(
        default=0,
        ge=0,
        le=10_000,
        description="How many extra server connections a pool may open once a client has waited for five seconds.",
    )
    max_db_connections: int = Field(
        default=0,
        ge=0,
        le=100_000,
        description="Maximum number of server connections to one database, across all users; 0: no limit.",
    )
    max_prepared: int = Field(
        default=200, ge=1, le=100_000, description="How many prepared statements a server connection keeps."
    )
    max_clients: int = Field(
        default=10_000, ge=1, le=1_000_000, description="Maximum number of clients. Further clients are refused."
    )
    max_clients_per_address: int = Field(
        default=0, ge=0, le=1_000_000, description="Maximum number of clients per address; 0: no limit."
    )
    max_clients_per_user: int = Field(
        default=0,
        ge=0,
        le=1_000_000,
        description="Maximum number of clients per user, unless `proxy.users` overrides it; 0: no limit.",
    )
    max_clients_per_database: int = Field(
        default=0, ge=0, le=1_000_000, description="Maximum number of clients per database; 0: no limit."
    )
    proxy_protocol: bool = Field(
        default=False,
        description="Expect a PROXY header, version 2, with the client's address at the start of "
        "each TCP connection (HAProxy: `send-proxy-v2`; `send-proxy` is version 1, which is "
        "refused). Enable this only if nothing but your load balancer can reach the port: anyone "
        "can forge the header.",
    )
    hold_for_s: float = seconds_field(
        30.0, 0, 3600, "How long a client is held while no primary accepts writes. After that it gets an error."
    )
    query_wait_s: float = seconds_field(
        120.0,
        0,
        3600,
        "How long a client waits for a free server connection; 0: `hold_for_s`. If it is less "
        "than `hold_for_s`, clients are held no longer than this.",
    )
    idle_in_transaction_s: float = seconds_field(
        0.0, 0, 86400, "How long a client may be idle in a transaction before it is disconnected; 0: no limit."
    )
    query_s: float = seconds_field(0.0, 0, 86400, "How long a statement may run before it is cancelled; 0: no limit.")
    client_idle_s: float = seconds_field(
        0.0, 0, 864000, "How long a client may be idle before it is disconnected; 0: no limit."
    )
    server_idle_s: float = seconds_field(
        600.0,
        1,
        864000,
        "How long a server connection may be idle before it is closed, on standbys too. It is "
        "closed sooner to make room for another database or user.",
    )
    server_lifetime_s: float = seconds_field(
        3600.0, 10, 864000, "The maximum age of a server connection. An older connection is closed once it is free."
    )
    memory_mb: int = Field(
        default=256,
        ge=16,
        le=65536,
        description="How much memory the proxy may use for clients and servers. Above this limit, "
        "new clients are refused.",
    )
    stop_grace_s: float = seconds_field(
        10.0, 0, 3600, "How long clients have to finish their transactions when the proxy is stopped."
    )
    metrics_port: int | None = Field(
        default=None, ge=1, le=65535, description="The port for Prometheus metrics, reachable from this machine only."
    )
    shards: int = Field(
        default=1, ge=1, le=64, description="The number of threads. Each thread gets a share of every pool."
    )
    admin_users: tuple[Line, ...] = Field(
        default=(), description="Users who may use all commands of the console (the database `flightmode`)."
    )
    stats_users: tuple[Line, ...] = Field(default=(), description="Users who may only use `SHOW` in the console.")
    admin_names: tuple[Line, ...] = Field(
        default=(),
        description="Aliases for the database `flightmode`, such as `pgbouncer` for monitoring "
        "tools that were written for PgBouncer.",
    )
    databases: dict[Line, ProxyPool] = Field(
        default={}, description="Pool settings per database. If no database is listed, every database is served."
    )
    users: dict[Line, ProxyUser] = Field(default={}, description="Limits per user.")
    auth_query: ProxyAuthQuery | None = Field(
        default=None, description="How to look up secrets that are not in `users_file`."
    )
    hba: tuple[ProxyRule, ...] = Field(
        default=(),
        description="Which clients may connect. Without a rule, users with a password may connect "
        "from this machine, and over TLS from other machines.",
    )
