"""The lines of a host's facts script that ask systemd about units.  Pure."""

import shlex
from collections.abc import Iterable


def render_unit_probe(units: Iterable[str]) -> str:
    """Print each unit's state, whether systemd has read its file, and when it started.

    A process's start time comes from the kernel, because a proxy that has taken over is a new
    process in the same unit.  The loop starts few programs, because each `provision` waits for it.
    """
    return f"""now=$(date +%s.%N)
read -r up _ < /proc/uptime
ticks=$(getconf CLK_TCK)
for name in {shlex.join(units)}; do
    active='' pid=0 since=''
    while IFS='=' read -r key value; do
        case $key in
            ActiveState) active=$value ;;
            MainPID) pid=$value ;;
            StateChangeTimestamp) since=$value ;;
            NeedDaemonReload) [ "$value" != yes ] || echo "unread $name" ;;
        esac
    done <<SHOWN
$(systemctl show --timestamp=us+utc \
--property=ActiveState,NeedDaemonReload,MainPID,StateChangeTimestamp "$name" 2>/dev/null)
SHOWN
    echo "unit $name $(systemctl is-enabled "$name" 2>/dev/null) $active"
    if [ -e "/proc/${{pid:-0}}/stat" ]; then
        awk -v now="$now" -v up="$up" -v unit="$name" -v ticks="$ticks" \
            '{{ sub(/.*[)] /, ""); printf "began %.3f %s\\n", now - up + $20 / ticks, unit }}' "/proc/$pid/stat"
    elif [ -n "$since" ]; then
        ! at=$(date -d "$since" +%s.%N) || echo "began $at $name"
    fi
done"""
