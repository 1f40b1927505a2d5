## Stops and disables units, and fails with the name of one that doesn't stop.
set -e
for unit in @units@; do
    known=$(systemctl show --property=LoadState --value "$unit")
    if [ "$known" != not-found ]; then
        systemctl stop "$unit"
        [ "$known" = masked ] || systemctl disable --quiet "$unit"
    fi
    state=$(systemctl show --property=ActiveState --value "$unit")
    case "$state" in
        inactive) ;;
        failed) systemctl reset-failed "$unit" ;;
        *) echo "$unit does not stop: it is $state" >&2; exit 1 ;;
    esac
done
