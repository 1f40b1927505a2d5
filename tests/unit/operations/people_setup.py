"""The setup that `test_people.py` shares with other tests."""

TOML = """# my cluster
[cluster]
name = "shop"
[nodes.ams]
host = "10.0.0.1"
[nodes.fra]
host = "10.0.0.2"
[nodes.wit]
kind = "witness"
host = "10.0.0.3"
"""
