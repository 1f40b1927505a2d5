## Replaces any other uv by the locked one.
if [ "$(cat @uv@.installed 2>/dev/null)" != @version_and_checksum:raw@ ]; then
    rm -rf @uv@.new
    nice @system_python@ -m venv @uv@.new
    echo @requirement@ > @uv@.new/wanted
    nice @uv@.new/bin/pip install --quiet --no-cache-dir --disable-pip-version-check \
        --only-binary :all: --no-deps --require-hashes --requirement @uv@.new/wanted ||
        { rm -rf @uv@.new; echo @failure_message@; exit 1; }
    @move_into_place:raw@
    rm -rf @uv@.new
    @mark_as_installed:raw@
fi
