## Prints which machine this spare is, and each trace of a cluster on it.
set -e
echo "boot $(cat @boot_id@)"
addresses=$(ip -o address show)
echo "$addresses" | awk '{ sub("/.*", "", $4); print "address " $4 }'
cat /etc/ssh/ssh_host_*_key.pub 2>/dev/null | awk '{ print "key " $2 }'
for name in @names@; do
    getent ahosts "$name" | awk -v name="$name" '{ print "resolved " name " " $1 }'
done
for path in @etc@ @state@ @state@-* @paths_of_parts@ @units_dir@/flightmode* @data@ @data@.* \
    /var/lib/postgresql/*/*/PG_VERSION; do
    [ ! -e "$path" ] || echo "trace $path"
done
cat /proc/[0-9]*/comm 2>/dev/null | grep -xE '@servers:raw@' | sort -u | sed 's/^/server /'
[ ! -e @mark@ ] || echo "mark $(cat @mark@)"
echo end
