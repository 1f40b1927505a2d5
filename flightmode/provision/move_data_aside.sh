## Renames the data directory, unless a Debian server has it.  It fails if a process uses it.
set -e
[ -e @data@ ] || exit 0
real=$(realpath @data@)
@define_probe_functions:raw@
for home in /etc/postgresql/*/*; do
    [ -e "$home/postgresql.conf" ] || continue
    ! read_file "$home/start.conf" 2>/dev/null | grep -qE '^[[:space:]]*disabled' || continue
    major=$(basename "$(dirname "$home")") name=$(basename "$home")
    its=$(run_for "$home" pg_conftool -s "$major" "$name" show data_directory 2>/dev/null) ||
        continue
    [ "$(realpath -m "$its")" != "$real" ] || exit 0
done
for process in /proc/[0-9]*; do
    if [ "$(readlink "$process/cwd" 2>/dev/null)" = "$real" ]; then
        echo "process ${process#/proc/} still uses $real" >&2
        exit 1
    fi
done
@rename_data:raw@
