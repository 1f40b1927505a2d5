## Installs the builder of the proxy's library from its input, and runs it.
set -e
install -d -m 755 @releases@
draft=$(mktemp @releases@/.coming.XXXXXX)
cat > "$draft"
[ "$(stat -c %s "$draft")" -eq @size_bytes@ ]
chmod 644 "$draft"
@get_compiler:raw@
@move_draft_into_place:raw@
@run_builder:raw@
