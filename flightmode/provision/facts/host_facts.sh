## Prints a line for each fact of a host.  It makes no lasting change.

@define_probe_functions@
. /etc/os-release
echo "os ${ID:-?} ${VERSION_ID:-?}"
echo "machine $(uname -m)"
echo "clock $(date +%s.%N)"
[ ! -e @current@/@complete@ ] || echo "release $(readlink @current@)"
pid=$(systemctl show --property=MainPID --value flightmode-fence.service 2>/dev/null)
echo "fence $(head -zn1 "/proc/${pid:-0}/cmdline" 2>/dev/null | tr -d '\0')"
@probe_processes@
@probe_disks@
! /usr/sbin/sshd -T -C "user=${SUDO_USER:-root},host=x,addr=127.0.0.1" 2>/dev/null |
    grep -qixE 'allowtcpforwarding (no|remote)|disableforwarding yes' || echo "forwards no"
dpkg-query -W -f '${db:Status-Status} ${Package}\n' @packages@ 2>/dev/null |
    awk '$1 == "installed" { print "package " $2 }'
dpkg-query -W -f 'backrest ${Version}\n' pgbackrest 2>/dev/null
cut -d: -f1 /etc/passwd | sed 's/^/user /'
@probe_files@
[ ! -L @current@ ] || echo "written $(stat -c %.Y @current@) @current@"
[ ! -e @app_edited@ ] || echo "written $(stat -c %.Y @app_edited@) @app_edited@"
@probe_units@
for port in @ports@; do
    ss -Hltnp "sport = :$port" 2>/dev/null |
        sed -n "s/.*users:((\"\([^\"]*\)\".*/listener $port \1/p" | head -n 1
done
for name in @kernel_settings@; do
    [ "$name" != @congestion@ ] || @has_bbr@ || continue
    [ ! -w "/proc/sys/$(echo "$name" | tr . /)" ] || echo "kernel $name $(sysctl -n "$name")"
done
@probe_debian_clusters@
! systemctl is-active @adoption@ 2>/dev/null | grep -q activating || echo changing
@probe_data_dir@
@probe_config@
@probe_parts@
@probe_memory@
@probe_nat@
@probe_firewalls@
@probe_universe@
@probe_reboot@
@probe_users@
[ ! -e @guard_dir@ ] || echo etcdmarkers
! nft list table inet flightmode_firewall >/dev/null 2>&1 || echo firewall
[ ! -s @toml@ ] || echo "toml $(read_file @toml@ | base64 -w 0)"
[ ! -s @authority@ ] || echo "authority $(read_file @authority@ | base64 -w 0)"
[ ! -s @certificate_on_host@ ] || echo "certificate $(read_file @certificate_on_host@ | base64 -w 0)"
[ ! -s @revoked_on_host@ ] || echo "revoked $(read_file @revoked_on_host@ | base64 -w 0)"
echo "password $(@last_change@)"
echo "end"
