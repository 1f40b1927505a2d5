## Prints each unit's state, whether systemd has read its file, and when it started.
now=$(date +%s.%N)
read -r up _ < /proc/uptime
ticks=$(getconf CLK_TCK)
show_units() {
    systemctl show --timestamp=us+utc --property=Id,ActiveState,NeedDaemonReload,MainPID,StateChangeTimestamp "$@"
} 2>/dev/null
all_shown=$(show_units @names@ |
    awk -v RS= '{ for (i = 1; i <= NF; i++) if ($i ~ /^Id=/) printf "<%s>%s", substr($i, 4), $0 }')
all_enabled=$(systemctl list-unit-files --no-legend --full @names@ 2>/dev/null | awk '{ printf "<%s>%s", $1, $2 }')
for name in @names@; do
    shown=${all_shown#*"<$name>"} enabled=${all_enabled#*"<$name>"}
    [ "$shown" != "$all_shown" ] || shown=$(show_units "$name")
    [ "$enabled" != "$all_enabled" ] || enabled=$(systemctl is-enabled "$name" 2>/dev/null)
    active='' pid=0 since=''
    while IFS='=' read -r key value; do
        case $key in
            ActiveState) active=$value ;;
            MainPID) pid=$value ;;
            StateChangeTimestamp) since=$value ;;
            NeedDaemonReload) [ "$value" != yes ] || echo "unread $name" ;;
        esac
    done <<SHOWN
${shown%%<*}
SHOWN
    echo "unit $name ${enabled%%<*} $active"
    if [ -e "/proc/${pid:-0}/stat" ]; then
        awk -v now="$now" -v up="$up" -v unit="$name" -v ticks="$ticks" \
            '{ sub(/.*[)] /, ""); printf "began %.3f %s\n", now - up + $20 / ticks, unit }' "/proc/$pid/stat"
    elif [ -n "$since" ]; then
        ! at=$(date -d "$since" +%s.%N) || echo "began $at $name"
    fi
done
