## Prints whether ufw or firewalld is on, and ufw's rules.
if command -v ufw >/dev/null; then
    echo "front installed"
    ! LC_ALL=C ufw status 2>/dev/null | grep -qx 'Status: active' || echo "front on @ufw:raw@"
    LC_ALL=C ufw show added 2>/dev/null | sed -n 's/^ufw /front rule &/p'
    grep -qisE '^IPV6="?yes' /etc/default/ufw || echo "front ipv4"
    for name in @names@; do
        getent ahosts "$name" | awk -v name="$name" '{ print "front address", name, $1 }'
    done
fi
! systemctl is-active --quiet firewalld.service 2>/dev/null || echo "front on @firewalld:raw@"
