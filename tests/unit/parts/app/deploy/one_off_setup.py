"""The setup that `test_one_off.py` shares with other tests."""

TOML = """
[cluster]
name = "main"
[nodes.ams]
host = "127.0.0.1"
[nodes.fra]
host = "127.0.0.2"
[nodes.wit]
host = "127.0.0.3"
kind = "witness"
[app]
command = "serve"
"""
STAGING_TABLES = """
[entry]
domains = ["example.org"]
certificate = "own"
[app.staging]
domain = "staging.example.org"
"""
