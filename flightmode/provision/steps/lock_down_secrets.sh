## Closes the directories of the secrets, unless that would lock a running process out.
gid=$(getent group @node_group@ | cut -d: -f3)
for unit in @units@; do
    pid=$(systemctl show --property=MainPID --value "$unit")
    [ "$pid" = 0 ] || grep -qE "^Groups:.*[[:space:]]$gid( |$)" "/proc/$pid/status" ||
        { echo "$unit still runs without the group @node_group@" >&2; exit 1; }
done
@check_own_proxy@
! @uses_old_paths@ || @reload@ >&2
timeout 60 sh -c @wait_for_new_paths@ ||
    { echo "PostgreSQL still uses the node's own certificate, or does not say" >&2; exit 1; }
@remove_backup_confs@
install -d -m 0750 -o root -g @node_group@ @paths@
