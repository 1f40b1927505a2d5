## Sets $python to a Python that fits, and downloads one if there is none.
find_python() {
    @look_unprivileged:raw@ && python=$(tail -n 1 @at.log_file@)
}
mkdir -p @home@
for each in @home@/*; do [ -e "$each/.complete" ] || rm -rf "$each"; done
if ! find_python; then
    rm -rf @draft@
    mkdir -m 700 @draft@
    mkdir -m 777 @draft@/open
    @download_unprivileged:raw@ || @fail:raw@
    chown -hR "$(id -u):$(id -g)" @draft@
    chmod -R u=rwX,go=rX @draft@/open
    for each in @draft@/open/*; do
        [ -d "$each" ] && [ ! -L "$each" ] && [ ! -e "@home:raw@/${each##*/}" ] || continue
        rm -rf "$each/.complete"
        touch "$each/.complete"
        to=@home@/${each##*/}
        @move_each_into_place:raw@
    done
    rm -rf @draft@
    find_python || @fail:raw@
fi
