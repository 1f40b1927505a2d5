## Removes the web entry's address, firewall rules, files and user.
set -e
@define_pids_of:raw@
## The scheduler's workers outlive their unit, and userdel refuses a user that has a process.
for _ in $(seq 50); do
    pids_of @scheduler@ || break
    [ -n "$pids" ] || break
    for pid in $pids; do kill -KILL "$pid" 2>/dev/null || :; done
    sleep 0.1
done
unit=@units_dir@/@controller@
floating=$(sed -n 's/.*ip address replace \(.*\) dev lo$/\1/p' "$unit" 2>/dev/null) || floating=
[ -z "$floating" ] || [ -z "$(ip address show dev lo to "$floating")" ] ||
    ip address del "$floating" dev lo
! nft list table @table:raw@ >/dev/null 2>&1 || nft delete table @table:raw@
@remove_ufw_rules:raw@
rm -rf @rules@ @state_dir@ @run_dir@
rm -rf @nginx_config@ @bodies_dir@
! getent passwd @user@ >/dev/null || userdel @user@
