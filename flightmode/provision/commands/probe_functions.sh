## Functions with which root looks at paths where a user can put links.
run_for() (
    at=$1; shift; cd /
    while [ "$at" != "${at%/*}" ]; do
        [ -z "$(find -H "$at" @user_can_change@ 2>/dev/null)" ] ||
            exec setpriv --reuid @user@ --regid @user@ --init-groups -- "$@"
        at=${at%/*}
    done
    exec "$@"
)
run_in() (
    at=$1; shift; cd -P "$at" 2>/dev/null || exit 1
    [ "$PWD" != "$at" ] || exec "$@"
    run_for "$at" env -C "$at" "$@"
)
read_file() {
    if [ -L "$1" ]; then run_for "$1" dd if="$1" iflag=nonblock bs=64k status=none
    else run_in "${1%/*}" dd if="${1##*/}" iflag=nofollow,nonblock bs=64k status=none; fi
}
