"""The setup that `test_end_to_end.py` shares with other tests."""

PATIENT = {
    "ttl_s": 12.0,
    "suspect_after_s": 0.0,
    "standby_silent_s": 10.0,
    "standby_lost_s": 0.0,
    "hang_after_s": 0.0,
    "member_fresh_s": 12.0,
    "handover_patience_s": 30.0,
    "start_patience_s": 60.0,
    "promote_patience_s": 60.0,
    "switchover_patience_s": 60.0,
    "settle_s": 15.0,
    "stop_patience_s": 15.0,
    "stable_after_flap_s": 1.0,
}
"""A slow machine does not look like a failure. Only the power loss has to wait for `ttl_s`."""
