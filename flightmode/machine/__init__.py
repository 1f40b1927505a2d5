"""This machine: its load, and whether Debian needs updates or a reboot."""
