## Ends strict overcommit, unless one of the operator's own files asks for it.
## The last setting outside our file wins, as at the next boot (sysctl.d(5)).  In mode 2, the
## application's processes got a limit on what they reserve.
set -e
settings=$(/lib/systemd/systemd-sysctl --cat-config --no-pager)
mode=$(echo "$settings" | awk -F = '/^# \// { ours = $0 == "# @our_sysctl_file@" } { gsub(/[ \t\r]/, "") }
    !ours && $1 ~ /^-?vm.overcommit_memory$/ { mode = $2 } END { print mode + 0 }')
if [ "$mode" = 2 ]; then
    sed -n '/^vm.overcommit_ratio/p' @our_sysctl_file@ > @kept_ratio@
else
    [ "$(sysctl -n @overcommit@)" != 2 ] || sysctl -q @overcommit@="$mode"
    @lift_data_limits@
fi
