## Prints a witness's logs as a tar archive, with the newest of each store first.
export LC_ALL=C
cd @state_dir@ 2>/dev/null || exec tar -cf - -T /dev/null
for lines in 1p '2,$p'; do
    for store in wal $(ls -dr wal.of-* 2>/dev/null); do
        for log in $(ls -dr "$store"/@ten_digits:raw@ 2>/dev/null | sed -n "$lines"); do
            printf '%s\n' "$log/header.json" "$log"/*.pieces
        done
    done
done | tar --format=ustar --no-recursion --verbatim-files-from -cf - -T - 2>/dev/null
