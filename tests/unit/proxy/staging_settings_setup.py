"""The setup that `test_staging_settings.py` shares with other tests."""

TOML = """
[cluster]
name = "main"

[nodes.ams]
host = "10.0.0.1"

[nodes.fra]
host = "10.0.0.2"

[nodes.wit]
host = "10.0.0.3"
kind = "witness"

[proxy]
pool_size = 7

[proxy.databases.shop]
dbname = "orders"
user = "app"
secret_file = "/etc/flightmode/secrets/app"

[[postgres.hba]]
type = "host"
address = "10.9.0.0/16"
method = "md5"

[[postgres.hba]]
type = "hostssl"
user = "ada"
address = "all"
method = "reject"
"""
