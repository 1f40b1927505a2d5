"""The setup that `test_machines.py` shares with other tests."""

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
[paths]
state_dir = "laptop/{{node}}"
[provision]
ssh_port = {port}
ssh_key = "key"
[app]
command = "serve"
workers = {{ mail = "send" }}
"""
