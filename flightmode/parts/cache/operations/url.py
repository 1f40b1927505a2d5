"""`flightmode url --cache` and `--queue`."""

from flightmode.config.derived.app_machine_selection import cache_client_machines
from flightmode.errors import RequestWrong
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.parts.cache.provision.credentials import cache_url, queue_url
from flightmode.shell_template import sh


def cache_url_for(cluster_dir: ClusterDir, machine: str | None, *, of_database: bool, of_queue: bool = False) -> str:
    """Return CACHE_URL or QUEUE_URL.  `of_database`: an option for DATABASE_URL was given too.

    Raises RequestWrong, FileUnsafe, FileMissing.
    """
    option, build_url = ("--queue", queue_url) if of_queue else ("--cache", cache_url)
    clients = cache_client_machines(cluster_dir.config)
    hint = sh(t"flightmode url {option} --config {cluster_dir.path}")
    if of_database:
        raise RequestWrong(f"{option} goes with neither --database nor --socket", hint=hint)
    if not clients:
        text = "there is no cache: add [cache] with memory_mb = 256, and run `flightmode provision`"
        raise RequestWrong(text, hint=sh(t"sensible-editor {cluster_dir.path}"))
    if machine not in (None, *clients):
        text = f"{machine} has no address for the cache. These have one: {', '.join(clients)}"
        raise RequestWrong(text, hint=hint)
    return build_url(cluster_dir.config, cluster_dir.home)
