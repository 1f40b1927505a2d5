"""The setup that `test_uninstall.py` shares with other tests."""

SYSTEMCTL = """#!/bin/sh
# One unit's states lie in a file of its name; `stop` leaves the state that is in NAME.after.
home=$(dirname "$0")
for unit; do :; done
case "$1 $2" in
    "show --property=LoadState") cat "$home/$unit.load" 2>/dev/null || echo not-found ;;
    "show --property=ActiveState") cat "$home/$unit.active" 2>/dev/null || echo inactive ;;
    stop*) [ ! -e "$home/$unit.after" ] || cp "$home/$unit.after" "$home/$unit.active"
           [ ! -e "$home/$unit.refuses" ] || { echo "no" >&2; exit 1; } ;;
    reset-failed*) echo inactive > "$home/$unit.active" ;;
    disable*) : ;;
esac
"""
