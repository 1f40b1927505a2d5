#!/bin/sh
## Hosts keep this file as /etc/flightmode/app/worker.  It runs in a worker's unit, as the application's user.
##   stopping  ExecStop of every worker: notes that systemd was asked to stop it, so the exit is no crash
##   ended     ExecStopPost of every worker: records any other exit, for ../rules/crashes.py
##   once      ExecStart of a singleton: waits for the lease, starts its guard, and then runs the worker.
##             The proxy writes the lease's deadline (../lease_deadline_file.py).
# Made by `flightmode provision`.  Usage: worker stopping | ended | once NAME COMMAND
# It sets no variable for the worker, and trusts no PATH: the environment is the application's.

## A container may put a link in the file's place at any moment.  With -C, the shell writes through none.
create_marker() (
    /bin/rm -f "$RUNTIME_DIRECTORY/$1"
    set -C
    : > "$RUNTIME_DIRECTORY/$1"
)

record_exit() {
    cd "$RUNTIME_DIRECTORY" || return
    ## A container may have left links here, which would lead out of it.
    /usr/bin/find . -maxdepth 1 -type l -delete
    if [ -e intended ]; then
        /bin/rm -f intended @exits@ @running@
        return
    fi
    read -r now _ < /proc/uptime
    {
        /usr/bin/tail -n 99 @exits@ 2>/dev/null
        echo "$now $SERVICE_RESULT ${EXIT_STATUS:--}"
    } > draft && /bin/mv -f draft @exits@
    /bin/rm -f @running@
}

# Prints `here` while this machine has the lease.  Otherwise it prints who has it.
find_holder() {
    { read -r ends holder < "@leases:raw@/$1"; } 2>/dev/null || ends=0 holder=@nobody@
    ## A machine that is held takes no lease, so a deploy's check must not wait for that.
    [ "$holder" != @nobody@ ] || [ ! -e @boot_hold@ ] || holder=@unknown@
    read -r now _ < /proc/uptime
    if [ "${now%.*}" -lt "$ends" ]; then echo here; else echo "$holder"; fi
}

tell_systemd() {
    /usr/bin/systemd-notify WATCHDOG=1 "STATUS=lease: $1"
}

wait_for_lease() (
    until holder=$(find_holder "$1"); tell_systemd "$holder"; [ "$holder" = here ]; do
        # With this old schedule, celery beat would repeat what another machine has sent since.
        /bin/rm -f "$RUNTIME_DIRECTORY"/celerybeat-schedule*
        /bin/sleep 2
    done
    create_marker @running@
)

# When the guard ends or hangs, systemd's watchdog kills all processes of the unit.
guard_lease() {
    while [ "$(find_holder "$1")" = here ]; do
        tell_systemd here
        /bin/sleep 2
    done
    echo "flightmode: this machine's lease has ended, so the worker $1 stops here"
    create_marker intended
    kill $$
}

case $1 in
stopping) [ -z "$MAINPID" ] || create_marker intended ;;
ended) record_exit ;;
once)
    wait_for_lease "$2" || exit
    (guard_lease "$2" &)
    unset NOTIFY_SOCKET WATCHDOG_PID WATCHDOG_USEC
    exec @run@ @current@ "$3"
    ;;
esac
