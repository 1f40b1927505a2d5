"""The setup that `test_drill_wiring.py` shares with other tests."""

SCHEDULE = '[drills]\nschedule = "0 3 * * *"\nkinds = ["witness"]\n'
BACKUP = '[backup]\nkind = "directory"\npath = "/mnt/backups"\n'
