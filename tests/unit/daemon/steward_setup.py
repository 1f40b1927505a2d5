"""The setup that `test_steward.py` shares with other tests."""

TEXT = """
[cluster]
name = "shop"
postgres_major = 15
[nodes.ams]
host = "10.0.0.1"
[nodes.fra]
host = "10.0.0.2"
[nodes.wit]
kind = "witness"
host = "10.0.0.3"
[postgres]
parameters = { work_mem = "8MB", jit = false }
[[postgres.hba]]
address = "10.0.0.0/8"
[tls]
directory = "tls"
[secrets]
directory = "secrets"
[paths]
state_dir = "{node}/state"
[backup]
kind = "s3"
bucket = "shop"
endpoint = "s3.example.com"
keep_full = 9
[people.ada]
[websites.shop]
url = "https://shop.example"
[dependencies.payments]
url = "https://payments.example.com"
[provision.apps.web]
host = "10.0.0.9"
"""
