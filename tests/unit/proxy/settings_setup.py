"""The setup that `test_settings.py` shares with other tests."""

NODES = """
[cluster]
name = "main"
[nodes.ams]
host = "10.0.0.1"
[nodes.fra]
host = "10.0.0.2"
postgres_port = 5433
[nodes.wit]
kind = "witness"
host = "10.0.0.3"
"""
