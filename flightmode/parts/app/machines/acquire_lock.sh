## Takes the deploy lock for this conductor or SSH connection, or prints who has it.
set -e
install -d -m 755 @at.deploy_dir@
exec 8>@at.deploy_dir@/taking
flock 8
if [ -s @at.lock_owner_file@ ] && read -r token pid who < @at.lock_owner_file@ && [ -d "/proc/$pid" ] &&
    [ $(($(date +%s) - $(stat -c %Y @at.lock_owner_file@))) -lt @lease_s@ ] && ! @is_superseded:raw@; then
    printf '%s\n' "$who"
    exit @busy@
fi
pid=$$
while [ "$pid" -gt 1 ] && ! grep -q ^sshd "/proc/$pid/comm"; do
    pid=$(sed -n 's/^PPid:[[:space:]]*//p' "/proc/$pid/status")
done
[ "$pid" -gt 1 ] || pid=1
printf '%s %s %s\n' @token@ "$pid" @who@ > @at.lock_owner_file@
