## Names each unit that runs replaced files.  It exits if it can't tell.
@define_pids_of:raw@
old=@replaced_file@
unknown() { echo "it is unknown whether $unit runs replaced files: $1" >&2; exit 1; }
for unit in @units@; do
    pids_of "$unit" || unknown "its processes could not be listed"
    for pid in $pids; do
        grep -qE "$old" "/proc/$pid/maps" 2>/dev/null
        case $? in
            0) echo "stale $unit"; break ;;
            1) ;;
            *) [ ! -e "/proc/$pid" ] || unknown "/proc/$pid/maps can't be read" ;;
        esac
    done
done
