## Prints a line for each fact of a host.  It makes no lasting change.

@define_probe_functions:raw@
. /etc/os-release
echo "os ${ID:-?} ${VERSION_ID:-?}"
echo "machine $(uname -m)"
echo "clock $(date +%s.%N)"
[ ! -e @current@/@complete@ ] || echo "release $(readlink @current@)"
pid=$(systemctl show --property=MainPID --value flightmode-fence.service 2>/dev/null)
echo "fence $(head -zn1 "/proc/${pid:-0}/cmdline" 2>/dev/null | tr -d '\0')"
@probe_processes:raw@
@probe_disks:raw@
! /usr/sbin/sshd -T -C "user=${SUDO_USER:-root},host=x,addr=127.0.0.1" 2>/dev/null |
    grep -qixE 'allowtcpforwarding (no|remote)|disableforwarding yes' || echo "forwards no"
dpkg-query -W -f '${db:Status-Status} ${Package}\n' @packages@ 2>/dev/null |
    awk '$1 == "installed" { print "package " $2 }'
dpkg-query -W -f 'backrest ${Version}\n' pgbackrest 2>/dev/null
cut -d: -f1 /etc/passwd | sed 's/^/user /'
@probe_files:raw@
[ ! -L @current@ ] || echo "written $(stat -c %.Y @current@) @current:raw@"
[ ! -e @app_edited@ ] || echo "written $(stat -c %.Y @app_edited@) @app_edited:raw@"
@probe_units:raw@
for port in @ports@; do
    ss -Hltnp "sport = :$port" 2>/dev/null |
        sed -n "s/.*users:((\"\([^\"]*\)\".*/listener $port \1/p" | head -n 1
done
for name in @kernel_settings@; do
    [ "$name" != @congestion@ ] || @has_bbr:raw@ || continue
    [ ! -w "/proc/sys/$(echo "$name" | tr . /)" ] || echo "kernel $name $(sysctl -n "$name")"
done
@probe_debian_clusters:raw@
! systemctl is-active @adoption@ 2>/dev/null | grep -q activating || echo changing
@probe_data_dir:raw@
@probe_config:raw@
@probe_parts:raw@
@probe_memory:raw@
@probe_nat:raw@
@probe_firewalls:raw@
@probe_universe:raw@
@probe_reboot:raw@
@probe_users:raw@
[ ! -e @guard_dir@ ] || echo etcdmarkers
! nft list table inet flightmode_firewall >/dev/null 2>&1 || echo firewall
[ ! -s @toml@ ] || echo "toml $(read_file @toml@ | base64 -w 0)"
[ ! -s @authority@ ] || echo "authority $(read_file @authority@ | base64 -w 0)"
[ ! -s @certificate_on_host@ ] || echo "certificate $(read_file @certificate_on_host@ | base64 -w 0)"
[ ! -s @revoked_on_host@ ] || echo "revoked $(read_file @revoked_on_host@ | base64 -w 0)"
echo "password $(@last_change:raw@)"
echo "end"
