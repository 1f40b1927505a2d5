## Takes over from Debian's PostgreSQL.  `forth` fails unless ours serves, and `back` always follows.
old=@old_unit@
cluster=@cluster@
start=@start_conf@
data=@data_dir@
log=@log@
theirs() { timeout "$1" @psql:raw@ --cluster "$cluster" @psql_options:raw@ "$2" </dev/null; }
ours() { timeout 5 @psql:raw@ @our_server:raw@ @psql_options:raw@ "$1" </dev/null 2>/dev/null; }
as_postgres() { (cd / && runuser -u @user@ -- "$@"); }
is_ours() { ! { @debian_may_start:raw@; }; }
is_bound() { @standby_may_lead:raw@; }
becomes_ours() {
    @disable_autostart:raw@
}
forget() { rm -f @drop_ins@; }

now_s() { cut -d. -f1 /proc/uptime; }
fails() { echo "$1" > @room@/said; exit 1; }
serves() {
    [ "$(as_postgres head -n 1 "$data/@hba:raw@" 2>/dev/null)" = "@open_line:raw@" ] &&
        [ "$(ours 'SELECT pg_catalog.pg_is_in_recovery()')" = f ]
}
forth() {
    ! is_ours || return 0
    systemctl is-active "$old" > @room@/was
    stat -c %s "$log" > @room@/log 2>/dev/null
    # What is written now need not be written while nobody serves.
    for _ in 1 2; do
        theirs @writes_within_s@ CHECKPOINT
        [ $? != 124 ] || fails "its CHECKPOINT takes longer than @writes_within_s:d@ s"
    done
    touch @trial@
    timeout @stops_within_s@ systemctl stop "$old" ||
        fails "$old did not stop within @stops_within_s:d@ s"
    until_s=$(($(now_s) + @serves_within_s@))
    # It would wait for etcd, however long that takes.
    systemctl start --no-block @fence@ @agent@
    until serves; do
        [ "$(now_s)" -lt $until_s ] || fails "Flightmode did not serve within @serves_within_s:d@ s"
        sleep 0.2
    done
    becomes_ours
    is_ours || fails "$start can't be written"
}
back() {
    if ! is_ours; then
        systemctl stop @stand_in@ @agent@
        if is_bound; then
            echo "a standby may take over by now, so Flightmode goes on" >> @room@/said
            becomes_ours
            systemctl start --no-block @fence@ @agent@
        else
            systemctl stop @fence@
            rm -f @trial@
            old_again
        fi
    fi
    if is_ours; then
        forget
        systemctl daemon-reload
        systemctl mask postgresql.service
    fi
    rm -f @trial@
}
old_again() {
    grep -qx active @room@/was || return
    if [ "$(systemctl is-active "$old")" = deactivating ]; then
        set -- "${cluster%%/*}" "${cluster#*/}"
        pg_ctlcluster --skip-systemctl-redirect -m immediate "$@" stop
    fi
    until_s=$(($(now_s) + @returns_within_s@))
    ended="$old serves again"
    # Debian's unit ignores that its server did not start.
    until systemctl start "$old"; [ "$(systemctl is-active "$old")" = active ]; do
        if [ "$(now_s)" -ge $until_s ] || [ "$(systemctl is-system-running)" = stopping ]; then
            ended="$old does not start: journalctl -u $old"
            break
        fi
        systemctl reset-failed "$old"
        sleep 2
    done
    as_postgres tail -c "+$(($(cat @room@/log 2>/dev/null || echo 0) + 1))" "$log" 2>/dev/null |
        grep -E "FATAL|PANIC" | grep -v "the database system is" | tail -n 1 >> @room@/said
    # Its own words, and not systemd's about it; of a traceback the last line.
    journalctl -q _SYSTEMD_UNIT=@agent@ -n 1 -o cat |
        sed 's/.*\\n//' | cut -c 1-400 >> @room@/said
    echo "$ended" >> @room@/said
}
"$1"
