"""A production cluster with every part that could act on the world, and a drill's copy of it."""

from flightmode.config import parse_config
from flightmode.parts.drills.disaster.copy_config import render_copy_toml

TOML = """
[cluster]
name = "main"
postgres_major = 16
bootstrap = "fra"
[nodes.wit]
kind = "witness"
host = "10.0.0.3"
[nodes.ams]
host = "10.0.0.1"
[nodes.fra]
host = "10.0.0.2"
[postgres]
data_dir = "/srv/pg data/{node}"
also_at = ["*"]
[postgres.parameters]
max_connections = 2000
shared_buffers = "1GB"
shared_preload_libraries = "pg_cron"
max_worker_processes = 16
archive_mode = "on"
archive_library = "basic_archive"
"app.webhook" = "https://hooks.example/"
[[postgres.hba]]
address = "10.0.0.0/8"
[backup]
kind = "s3"
bucket = "safe"
endpoint = "s3.example:9000"
[provision]
ssh_user = "jo"
clients = ["10.0.0.0/8"]
[provision.apps.web]
host = "web.example"
[databases.shop]
[entry]
domains = ["shop.example"]
[entry.addresses]
web = ["203.0.113.7", "2001:db8::7"]
[app]
command = "serve"
database = "shop"
[jobs.invoices]
schedule = "30 4 * * *"
command = "send"
[people.owner]
name = "Jo"
[websites.shop]
url = "https://shop.example/"
"""
NAME = "drill-20261228-0300-ab12"
HOSTS = ("10.9.0.1", "10.9.0.2", "10.9.0.3")
PRODUCTION = parse_config(TOML)
COPY = parse_config(render_copy_toml(PRODUCTION, NAME, HOSTS))
