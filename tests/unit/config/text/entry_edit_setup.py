"""The setup that `test_entry_edit.py` shares with other tests."""

TEXT = """
[cluster]
name = "main"
[nodes.ams]
host = "10.0.0.1"
[nodes.fra]
host = "10.0.0.2"
[nodes.wit]
kind = "witness"
host = "10.0.0.3"
[entry]
domains = ["shop.example.org"]  # the shop
certificate = "own"
"""
