"""The setup that `test_alert_duties.py` shares with other tests."""

PLACES = '[tls]\ndirectory = "tls"\n[secrets]\ndirectory = "secrets"\n[paths]\nstate_dir = "state"\n'
JO = '[people.jo]\nname = "Jo"\n'
