"""Sends messages to people's phones and mailboxes, and collects their acknowledgements.

ntfy, Telegram and Pushover have buttons to acknowledge an alarm.  We poll for the answer, so no
port of ours has to be open.  Every other address goes through Apprise.
"""
