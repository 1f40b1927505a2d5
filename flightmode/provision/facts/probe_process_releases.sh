## Prints a line for each process of Flightmode.
@define_pids_of:raw@
echo "installed $(readlink @current@)"
for unit in @units@; do
    pids_of "$unit" || { echo "unknown $unit"; continue; }
    for pid in $pids; do
        # `read` starts no program, and PostgreSQL may have hundreds of processes.
        words=
        { read -r words < "/proc/$pid/cmdline"; } 2>/dev/null
        case $words in @releases@/*)
            echo "process $unit $((pid == main)) $(tr '\0\n' '  ' < "/proc/$pid/cmdline")"
        esac
    done
done
