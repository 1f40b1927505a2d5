## Downloads Rust's components into one prefix.  An archive is opened only after its hash has matched.
(
    rm -rf @toolchain@ && mkdir @toolchain@ && cd @toolchain@ || exit
    set -- @urls_and_hashes@
    while [ $# -gt 0 ]; do
        echo "downloading $1"
        curl --fail --silent --show-error --location --globoff --retry 3 --connect-timeout 30 \
            --speed-limit 1000 --speed-time 60 --max-filesize 500M --output archive "$1" || exit @download_failed@
        echo "$2  archive" | sha256sum --check --status || exit @hash_differs@
        ## The files are in PACKAGE/COMPONENT/.  The rest of an archive is an installer, which would only copy them.
        tar -xzf archive --strip-components=2 --no-same-owner && rm archive || exit
        shift 2
    done
)
