#!/bin/sh
# Replaces `openssl` for PgBouncer's tests, so that a site's certificate is X.509 version 3 and has
# the site's name in subjectAltName.  By default Debian 12's openssl makes version 1 certificates,
# which rustls refuses.
real=/usr/bin/openssl
request=
previous=
for argument; do
  [ "$previous" = -in ] && request=$argument
  previous=$argument
done
if [ "$1" != ca ] || [ -z "$request" ]; then
  exec "$real" "$@"
fi
name=$("$real" req -in "$request" -noout -subject -nameopt multiline | sed -n 's/^ *commonName *= //p')
extensions=$(mktemp)
trap 'rm -f "$extensions"' EXIT
printf '[site]\nsubjectAltName=DNS:%s\n' "$name" > "$extensions"
"$real" "$@" -extfile "$extensions" -extensions site
