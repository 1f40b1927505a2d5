## Simulates install_packages.sh on a copy of apt's sources and lists.
set -e
etc=$(mktemp -d /var/tmp/flightmode-apt.XXXXXX)
trap 'rm -rf "$etc"' EXIT
cd "$etc"
chmod 755 .
mkdir lists sources.list.d preferences.d
cp -a /var/lib/apt/lists/. lists || true
for each in sources.list.d preferences.d; do cp -RL /etc/apt/$each/. $each 2>/dev/null || true; done
cat > apt.conf <<END
Dir::State::Lists "$etc/lists";
Dir::Cache "$etc";
Dir::Etc::SourceParts "$etc/sources.list.d";
Dir::Etc::PreferencesParts "$etc/preferences.d";
#clear APT::Update;
END
get() { apt-get -c "$etc/apt.conf" "$@"; }
policy() { apt-cache -c "$etc/apt.conf" policy "$@"; }
update() { get @update:raw@; }
fetch_key() {
    get download -q @package_with_key:raw@ 2>/dev/null
    for each in ./*.deb; do dpkg-deb -x "$each" unpacked; done
    keys=$etc/unpacked@keys@
}
keys=@keys@ dry=--simulate
@install_packages:raw@
