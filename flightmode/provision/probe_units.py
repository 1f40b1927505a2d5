"""The lines of a host's facts script that ask systemd about units.  Pure."""

import shlex
from collections.abc import Iterable


def render_unit_probe(units: Iterable[str]) -> str:
    """Print each unit's state, whether systemd has read its file, and when it started.

    A process's start time comes from the kernel, because a proxy that has taken over is a new
    process in the same unit.
    """
    return f"""now=$(date +%s.%N)
up=$(cut -d' ' -f1 /proc/uptime)
ticks=$(getconf CLK_TCK)
for name in {shlex.join(units)}; do
    enabled=$(systemctl is-enabled "$name" 2>/dev/null || true)
    echo "unit $name $enabled $(systemctl is-active "$name" 2>/dev/null || true)"
    shown=$(systemctl show --timestamp=us+utc \
        --property=NeedDaemonReload,MainPID,StateChangeTimestamp "$name" 2>/dev/null)
    ! echo "$shown" | grep -qx NeedDaemonReload=yes || echo "unread $name"
    pid=$(echo "$shown" | sed -n 's/^MainPID=//p')
    since=$(echo "$shown" | sed -n 's/^StateChangeTimestamp=//p')
    if [ -e "/proc/${{pid:-0}}/stat" ]; then
        sed 's/.*) //' "/proc/$pid/stat" | awk -v now="$now" -v up="$up" -v unit="$name" \
            -v ticks="$ticks" '{{ printf "began %.3f %s\\n", now - up + $20 / ticks, unit }}'
    elif [ -n "$since" ]; then
        ! at=$(date -d "$since" +%s.%N) || echo "began $at $name"
    fi
done"""
