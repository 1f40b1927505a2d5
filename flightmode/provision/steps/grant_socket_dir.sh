## A part of proxy_socket_dir.sh.  It lets $user into a directory in which $former can write.
former_may() { runuser -u "$former" -- sh -c 'test "$@"' - "$@" </dev/null; }
allow() { /usr/bin/python3 -I -c @acl_program@ "$user" "$1"; }
is_ours() {
    [ ! -L "$dir" ] && [ "$(stat -c '%U:%G %a' .)" = "$former:$(id -gn "$former") 755" ] &&
        ! ls -A | grep -qv '^\.s\.PGSQL\.'
}
loaded=$(systemctl show --property=User --value @proxy@ 2>/dev/null)
## In a sticky directory, only a socket's owner can replace it.
[ "$loaded" = "$former" ] || (cd "$dir" 2>/dev/null &&
    [ "$(stat -c "%F %U" @socket@ 2>/dev/null)" = "socket $former" ] && chown -h "$user" @socket@)
if ! is_writable && former_may -w "$dir" -a -x "$dir"; then
    (@enter_directory:raw@
    (while cd -P .. && [ "$PWD" != / ]; do
        user_may -x . || { former_may -x . && allow 1; } || exit 1
    done) || exit 1
    if is_ours; then [ "$loaded" = "$former" ] || chown "$user:$(id -g "$user")" .
    else user_may -w . -a -x . || { former_may -w . -a -x . && allow 7; }; fi) &&
        { [ "$loaded" = "$former" ] || is_writable; } && exit 0
fi
