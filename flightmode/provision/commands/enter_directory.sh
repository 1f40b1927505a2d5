## Creates and enters a directory, and trusts only root's links.  Hosts keep this text in a file.
path=@path@ owner=@user@
check_owner() {
    [ -z "$linked" ] || [ "$(stat -c %U .)" = "$owner" ] ||
        { printf '%s\n' "@refusal:raw@" >&2; exit 1; }
}
umask 022; cd /; linked=; rest=$path/
while rest=${rest#*/}; [ -n "$rest" ]; do
    part=${rest%%/*} at=$(pwd -P) closed=$(find . -maxdepth 0 -user root ! -perm /022)
    [ -e "./$part" ] || { check_owner; mkdir -p "./$part"; }
    cd -P "./$part" || exit 1
    [ -n "$closed" ] || [ "$(pwd -P)" = "${at%/}/$part" ] || linked=yes
done
check_owner
