## Installs what is missing, from PGDG if need be.  It needs $etc, $keys, $dry, get, policy, update and fetch_key.
export LC_ALL=C
. /etc/os-release
will_do() {
    least=0
    [ "$1" != @backrest@ ] || least=@least_backrest@
    [ -n "$2" ] && [ "$2" != "(none)" ] && dpkg --compare-versions "$2" ge "$least~"
}
missing=
for name in @packages@; do
    has=$(dpkg-query -W -f '${db:Status-Status} ${Version}\n' "$name" 2>/dev/null |
        sed -n 's/^installed //p')
    will_do "$name" "$has" || missing="$missing $name"
done
[ -n "$missing" ] || exit 0
look() {
    said=$(update 2>&1 >/dev/null) || { echo "apt-get update failed: $said" >&2; exit 1; }
    lacking=
    for name in $missing; do
        offered=$(policy "$name" | sed -n "/^$name:/{n;n;s/ *Candidate: //p;}")
        will_do "$name" "$offered" || lacking="$lacking $name${offered:+ (it has $offered)}"
    done
}
look
suite=$VERSION_CODENAME-pgdg
if [ -n "$lacking" ] && ! get indextargets --no-release-info | grep -qx "Release: $suite"; then
    ls "$keys"/*.asc >/dev/null 2>&1 || fetch_key
    key=$(ls "$keys"/*.asc | head -n 1)
    [ -n "$key" ] || { echo "postgresql-common lacks the key of PGDG" >&2; exit 1; }
    write() {
        to=$etc/$1; shift
        printf '%s\n' '# Made by flightmode provision.' "$@" > "$to~"
        chmod 644 "$to~"; @move_draft_into_place:raw@
    }
    write @pin@ 'Package: *' "Pin: release n=$suite" 'Pin-Priority: 100' '' \
        'Package: @taken:raw@' "Pin: release n=$suite" 'Pin-Priority: 500'
    write @source@ 'Types: deb' 'URIs: @address:raw@' "Suites: $suite" \
        'Components: main' "Signed-By: $key"
    echo '@added:raw@'
    look
fi
if [ -n "$lacking" ]; then
    echo "apt finds no suitable$lacking, not even in the PostgreSQL project's repository." >&2
    if [ -n "$said" ]; then echo "Fix what apt-get update reports: $said"
    else echo "Check cluster.postgres_major and postgres.extensions in flightmode.toml"; fi >&2
    exit 1
fi
set -- -q -y --no-install-recommends
gone=$(get install --simulate "$@" $missing 2>/dev/null | awk '$1 == "Remv" { print $2 }')
[ "$gone" = @renamed@ ] || set -- "$@" --no-remove
get install $dry "$@" $missing
