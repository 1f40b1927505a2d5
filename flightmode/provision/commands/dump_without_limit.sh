## Runs pg_dump, and lifts the limit on memory of its backend before that reads any row.
## pg_dump opens its file after it has read the schema, and a named pipe blocks it there until `cat` begins.
export @variables@
## This directory is in memory, so a full disk does not prevent an export.
directory=$(mktemp -d -p /dev/shm) || exit
trap 'rm -r "$directory"' EXIT
mkfifo "$directory/dump" || exit
name="flightmode export $$"
query="SELECT pid FROM pg_stat_activity WHERE application_name = '$name' AND usename = current_user"
{
    while kill -0 $$ && backend=$(psql -XqAtw -c "$query") && [ -z "$backend" ]; do
        sleep 0.05
    done 2>/dev/null
    [ -z "$backend" ] || psql -Xqw -c "@lift_backend:raw@"
    exec cat "$directory/dump"
} &
reader=$!
if ! PGAPPNAME=$name @pg_dump@ --file="$directory/dump"; then
    kill "$reader" 2>/dev/null
    exit 1
fi
wait "$reader"
