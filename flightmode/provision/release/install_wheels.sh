## Installs the Python and the wheels in the directory $0 as the current release, and removes unused releases.
set -e
umask 022
whole() {
    [ -e "$1/@complete:raw@" ] && "$1/bin/python3" -I -c "import flightmode" 2>/dev/null
}
remove() {
    [ ! -e "$1/@complete:raw@" ] || { rm "$1/@complete:raw@" && @flush_removed_mark:raw@; }
    rm -rf "$1"
}
home=@releases@/@release@
now=$(readlink @current@ || true)
if [ "$now" = "$home" ] || [ "$now" = "$home@again:raw@" ]; then
    ! whole "$now" || exit 0
    [ "$now" != "$home" ] || home="$home@again:raw@"
fi
if ! whole "$home"; then
    remove "$home"
    mkdir "$home"
    tar -xzf "$0/@interpreter:raw@" -C "$home" --no-same-owner --no-same-permissions \
        --exclude=python/include --exclude=python/share
    ## Compile now: the services can't write bytecode here, and compiling at each start would cost them memory.
    "$home/python/bin/python3" -I -m compileall -q -x '/(site-packages|test|idlelib|tkinter|turtledemo)/' \
        "$home/python/lib/python@python:raw@" >&2
    "$home/python/bin/python3" -I -m venv "$home"
    PIP_CONFIG_FILE=/dev/null "$home/bin/pip" install --isolated --quiet --no-index \
        --no-cache-dir --disable-pip-version-check --pre --find-links "$0" flightmode
    "$home/bin/python3" -I -c "import flightmode._native"
    for program in @programs@; do "$home/bin/$program" --help >/dev/null; done
    @flush_home:raw@
    @mark_as_complete:raw@
fi
# The switch comes last: nothing repeats this script after it.
ln -sfn @current@/bin/flightmode /usr/local/bin/flightmode
@flush_command_link:raw@
ln -sfn "$home" @releases@/.next
@make_next_current:raw@
used=$(cat /proc/[0-9]*/cmdline /proc/[0-9]*/maps 2>/dev/null | tr '\0' '\n' |
    grep -aoE '@releases:raw@/[^/ ]+' | sort -u)
for other in @releases@/*; do
    [ -d "$other/bin" ] || [ -d "$other/python" ] || continue
    [ -L "$other" ] || [ "$other" = "$home" ] || [ "$other" = "$now" ] ||
        echo "$used" | grep -qxF "$other" || remove "$other" || :
done
