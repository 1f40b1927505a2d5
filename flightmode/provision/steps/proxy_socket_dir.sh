## Hosts keep this file.  It makes the socket's directory writable for the proxy, or says why not.
# Made by `flightmode provision`: creates proxy.socket_dir.
former=@former@
dir=@directory@
user=@user@
refuse() {
    printf '%s\n' "proxy.socket_dir is $dir, but $1." \
        "Name a new directory, such as @default_dir:raw@" >&2
    exit 1
}
## The shell's own `test` asks the kernel.  That of uutils ignores ACLs and supplementary groups.
user_may() { runuser -u "$user"@group:raw@ -- sh -c 'test "$@"' - "$@" </dev/null; }
is_writable() { user_may -w "$dir" -a -x "$dir"; }
@too_long:raw@@parents:raw@@inherit:raw@is_writable && exit 0
(@enter_directory:raw@
if [ ! -L "$dir" ] && ! ls -A | grep -qv '^\.s\.PGSQL\.'; then
    chown "$user:$(id -g "$user")" . && chmod 0755 .
elif [ "$(stat -c %U .)" = "$former" ]; then
    chgrp "$former" . && chmod g+rwx .
fi) || refuse "it can't be created"
is_writable || refuse "the user $user can't write there"
