## Prints a line for each of Debian's own PostgreSQL clusters.  It needs probe_functions.sh.
for home in /etc/postgresql/*/*/; do
    [ -f "$home/postgresql.conf" ] || continue
    name=$(basename "$home") major=$(basename "$(dirname "$home")")
    start=$(read_file "${home}start.conf" 2>/dev/null | sed 's/#.*//' |
        grep -owEm1 'auto|manual|disabled')
    active=$(systemctl is-active "postgresql@$major-$name.service" 2>/dev/null || true)
    data=$(run_for "$home" pg_conftool -s "$major" "$name" show data_directory 2>/dev/null)
    echo "cluster $major $name ${start:-auto} ${active:-unknown} $data"
done
