#!/bin/sh
## Hosts keep this file as /etc/flightmode/app/run.  Every command of the application starts through it: the units of
## units.py, jobs, builds and migrations.  It enters the release, and replaces itself with the command.
# Made by `flightmode provision`.  Usage: run RELEASE_DIRECTORY COMMAND [own]
set -e
## Only a worker's unit has such a RUNTIME_DIRECTORY.  parts/app/workers/boot_hold.py explains the hold.  The proxy writes
## into its file if this machine is behind.  If the file stays empty for a minute, the proxy is down, and the worker starts.
# After a boot, a worker waits until the machine is known to have the wanted release.
case ${RUNTIME_DIRECTORY-} in /run/@workers_runtime@/*) (
    tries=300
    while [ -e @boot_hold@ ] && [ $((tries -= 1)) -gt 0 ]; do
        while [ -s @boot_hold@ ]; do /bin/sleep 1; done
        /bin/sleep 0.2
    done
    ## parts/app/workers/replace_workers.py creates both markers.  `RESUME_WORKERS` in parts/app/workers/steps.py removes
    ## the first, and the reboot the second.  The link `current` is resolved only after this wait.
    ## parts/app/deploy/switch_release.sh creates and removes the marker of a first start.
    # It also waits while a deploy has paused it, and for a planned reboot, unless that is five minutes late.
    while [ -e "$RUNTIME_DIRECTORY@paused:raw@" ] || [ -e @first_start@ ] ||
        [ -n "$(/usr/bin/find "$RUNTIME_DIRECTORY@rebooting:raw@" -mmin -5 2>/dev/null)" ]; do
        /bin/sleep 0.5
    done
) ;; esac
## -P resolves the link `current`, so the process stays in its own release when the link changes.
# Behind the link, a running process never imports the modules of a later release.
cd -P -- "$1"
if [ -f "../../images/${PWD##*/}" ]; then
    export FLIGHTMODE_ENTER_IMAGE="${0%/*}/run-image"
    # Flightmode 0.3 has unpacked such a release, and has left the program that runs it.
    [ ! -d rootfs ] || FLIGHTMODE_ENTER_IMAGE="${0%/*}/enter-image"
else
    ## For a moment in a switch, this release has the drop-in for images.  If the switch is interrupted there, the
    ## unit's next start removes it (`render_repair_command` in ../image_access.py).
    if [ -e ../../containers/userns ] &&
        /usr/bin/nsenter --preserve-credentials --user=../../containers/userns /bin/true 2>/dev/null; then
        echo "flightmode: this release is no image, and does not start while its unit has an image's sandbox." >&2
        exit 127
    fi
    unset FLIGHTMODE_ENTER_IMAGE
    if [ "$2" = '@image_command:raw@' ]; then
        echo "flightmode: this release is no image, so it needs app.command. Keep that until you have deployed one." >&2
        exit 127
    fi
    export VIRTUAL_ENV="$PWD/.venv" PATH="$PWD/.venv/bin:$PATH"
    [ ! -L @project_link@ ] || cd -P ./@project_link@
fi
# In this mode, memory that is reserved and never used is lost to PostgreSQL too.
if grep -qsx 2 /proc/sys/vm/overcommit_memory; then
    ulimit -d "$(awk '/^MemTotal:/ { print int($2 * @memory_percent:d@ / 100) }' /proc/meminfo)"
fi
## Flightmode's own commands pass the word `own` as $3, or name its Python in $2.
# Flightmode's own scripts and programs stay outside an image, and enter it for the user's command.
case ${3-$2} in
    own | *@own_python@*) ;;
    *) [ -z "${FLIGHTMODE_ENTER_IMAGE-}" ] || exec "$FLIGHTMODE_ENTER_IMAGE" command "$2" ;;
esac
# Unlike Debian's sh, bash replaces itself with the last command, which then gets the signals.
exec /bin/bash --norc -c -- "$2"
