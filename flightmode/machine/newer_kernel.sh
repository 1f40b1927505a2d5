## Prints `reboot` if a newer kernel is installed than the one that runs.

systemd-detect-virt --container --quiet 2>/dev/null || {
running=$(uname -r)
# 6.1.0-28-cloud-amd64, 6.12.41+deb13-cloud-amd64: both of the flavour cloud-amd64.
flavour=$(echo "$running" | sed -E 's/^[^-]+-([0-9][^-]*-)?//')
installed() {
    dpkg-query -W -f "\${db:Status-Status} \${$1}\n" "$2" 2>/dev/null | sed -n 's/^installed //p'
}
newest=$(installed Depends "linux-image-$flavour" | sed -nE 's/.*linux-image-([^ ,]+).*/\1/p')
[ -n "$newest" ] || newest=$(installed Package "linux-image-[0-9]*" |
    sed -nE "s/^linux-image-([^-]+-([0-9][^-]*-)?$flavour)(-unsigned)?\$/\1/p" |
    sort -V | tail -n 1)
# Debian sometimes fixes a kernel without giving it a new name.
built=$(uname -v | sed -nE 's/.* Debian ([0-9][^ ]*).*/\1/p')
fixed=$(installed Version "linux-image-$running")
if [ -n "$newest" ] && dpkg --compare-versions "$newest" gt "$running"; then
    echo reboot
elif [ -n "$built" ] && [ -n "$fixed" ] && dpkg --compare-versions "$fixed" gt "$built"; then
    echo reboot
fi
}
