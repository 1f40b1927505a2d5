# How `./dev wheel` builds a release, and `./dev arm` tests it for ARM.  Sourced by ./dev.
# shellcheck shell=bash

# conda-forge has C compilers for both processors that link against an old glibc.
GLIBC=2.28
TOOLS=(gcc_impl_linux-{64,aarch64} sysroot_linux-{64,aarch64}"=$GLIBC" "auditwheel=6" patchelf)
TOOLCHAIN=/var/cache/flightmode-programs/wheels-$(cksum <<<"${TOOLS[*]}" | cut -d' ' -f1)
ARM_PYTHON=/var/cache/flightmode-programs/python-3.14-aarch64
SCRATCH=$ROOT/.flightmode/wheel

# Sets ARM to the directory of hosts/arm.py, and WHEEL_TOOLS to that of hosts/wheel_tools.py.
need_cross_tools() {
    [ "$(uname -m)" = x86_64 ] || die "the compilers for wheels run only on x86_64" "pip wheel --no-deps ."
    need servers python hosts
    need_python
    need_cargo
    need_conda_in "$ARM_PYTHON" --platform linux-aarch64 --no-pyc python=3.14
    need_conda_in "$TOOLCHAIN" "${TOOLS[@]}"
    # conda's gcc writes its own directory into each program, where root would then look for libraries on each server.
    as_root sed -i 's/%{!static:-rpath [^}]*}//' "$TOOLCHAIN"/lib/gcc/*/*/specs
    step "unpack Debian 12 for ARM, and qemu-user" "can debootstrap and apt-get reach a mirror?" \
        as_root env -C "$ROOT" "$VENV/bin/python" -m hosts.arm
    ARM=$(tail -n 1 "$LOG")
    step "unpack Debian's Rust for ARM, and llvm-profdata" "can apt-get reach a mirror?" \
        as_root env -C "$ROOT" "$VENV/bin/python" -m hosts.wheel_tools
    WHEEL_TOOLS=$(tail -n 1 "$LOG")
}

compiling_for() { # compiling_for PROCESSOR [NAME=VALUE…] COMMAND…
    local tools=$TOOLCHAIN/bin/$1-conda-linux-gnu target=$1_unknown_linux_gnu rustc=rustc
    [ "$1" = x86_64 ] || rustc=$WHEEL_TOOLS/rustc
    as_owner env RUSTC="$rustc" CARGO_TARGET_DIR="$ROOT/target/cross" \
        CARGO_BUILD_TARGET="$1-unknown-linux-gnu" "CC_$target=$tools-gcc" "AR_$target=$tools-ar" \
        CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER="$TOOLCHAIN/bin/x86_64-conda-linux-gnu-gcc" \
        CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER="$TOOLCHAIN/bin/aarch64-conda-linux-gnu-gcc" \
        CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER="$ARM/run" "${@:2}"
}

PIP_WHEEL=("$VENV/bin/python" -m pip wheel --quiet --disable-pip-version-check --no-deps --no-build-isolation)

# Leaves the wheel's files in $SCRATCH/PROCESSOR.
compile_wheel() { # compile_wheel PROCESSOR RUSTFLAGS
    as_owner rm -rf "$SCRATCH/source/build" "$SCRATCH/raw" "${SCRATCH:?}/$1"
    compiling_for "$1" RUSTFLAGS="$2" SETUPTOOLS_RUST_CARGO_PROFILE=wheel FLIGHTMODE_RUST= \
        _PYTHON_HOST_PLATFORM="linux-$1" "${PIP_WHEEL[@]}" --wheel-dir "$SCRATCH/raw" "$SCRATCH/source" &&
        unpack_wheel "$SCRATCH"/raw/*.whl "$SCRATCH/$1"
}

compile_counting_proxy() {
    compiling_for x86_64 RUSTFLAGS="-Cprofile-generate=$SCRATCH/counts" PYO3_PYTHON="$VENV/bin/python" PYO3_BUILD_EXTENSION_MODULE=1 \
        cargo build --locked --profile wheel --manifest-path "$SCRATCH/source/rust/py/Cargo.toml" &&
        as_owner python -m zipfile --extract "$SCRATCH"/dist/flightmode-*-any.whl "$SCRATCH/counting" &&
        as_owner cp "$ROOT"/target/cross/x86_64-*/wheel/lib_native.so "$SCRATCH/counting/flightmode/_native.abi3.so"
}

unpack_wheel() { # unpack_wheel WHEEL DIRECTORY
    as_owner python -m zipfile --extract "$1" "$2" && as_owner chmod +x "$2"/*.data/scripts/*
}

# auditwheel gives it the tag that its binaries deserve.  pin_binaries fails if `provision` would look for another.
finish_wheel() { # finish_wheel PROCESSOR PYTHON [EMULATOR]
    local each
    for each in "$SCRATCH/$1"/*.data/scripts/*; do "${@:3}" "$each" --help || return; done
    env -C "$SCRATCH/$1" "${@:3}" "$2" -B -S -c 'import flightmode._native' || return
    ! readelf --dynamic "$SCRATCH/$1"/{*.data/scripts/*,flightmode/*.so} | grep -E 'RPATH|RUNPATH' || return
    as_owner env PATH="$TOOLCHAIN/bin:$PATH" auditwheel repair --wheel-dir "$SCRATCH/dist" "$SCRATCH"/raw/*.whl
}

build_wheels() {
    local see="see $LOG"
    as_owner rm -rf "$SCRATCH" "$ROOT"/dist/flightmode{,_client}-*.whl
    as_owner mkdir -p "$SCRATCH"/{source,counts} "$ROOT/dist"
    # With the commit's file times, cargo would reuse what it has compiled from another commit.
    as_owner git -C "$ROOT" archive HEAD | as_owner tar -x --touch -C "$SCRATCH/source"
    step "build the wheel without binaries, and flightmode-client" "$see" \
        as_owner env FLIGHTMODE_RUST=no "${PIP_WHEEL[@]}" --wheel-dir "$SCRATCH/dist" "$SCRATCH"/source{,/client}
    step "compile for aarch64" "$see" compile_wheel aarch64 ""
    step "check that wheel" "$see" finish_wheel aarch64 "$ARM_PYTHON/bin/python3" "$ARM/run"
    step "compile a proxy that counts what it does" "$see" compile_counting_proxy
    step "put it under load" "$see" \
        env PYTHONPATH="$SCRATCH/counting:$ROOT" python -B "$ROOT/bench/pooling/proxy_train.py" "$SCRATCH/counts"
    as_owner "$WHEEL_TOOLS/llvm-profdata" merge -o "$SCRATCH/proxy.profdata" "$SCRATCH"/counts/*.profraw
    step "compile for x86_64, with those counts" "$see" compile_wheel x86_64 "-Cprofile-use=$SCRATCH/proxy.profdata"
    step "check that wheel" "$see" finish_wheel x86_64 "$VENV/bin/python"
    as_owner env -C "$ROOT" python -m requirements.pin_binaries "$SCRATCH/dist"
    as_owner mv "$SCRATCH"/dist/*.whl "$ROOT/dist"
}

# The tests take the programs beside their Python.  So they get an environment in which those are emulated.
test_arm_wheel() { # test_arm_wheel WHEEL [ARGUMENT OF PYTEST…]
    local home each
    [[ -f $1 && $1 == *aarch64.whl ]] || die "$1 is no wheel for aarch64" "./dev wheel"
    home=$(as_owner mktemp -d)
    # shellcheck disable=SC2064
    trap "rm -rf '$home'" EXIT
    unpack_wheel "$1" "$home"
    shift
    [ $# -gt 0 ] || set -- tests/contract/test_fence.py tests/integration/{test_wal_program,proxy/test_sessions}.py
    mkdir "$home/bin"
    cp -P "$VENV"/bin/python* "$home/bin"
    cp "$VENV/pyvenv.cfg" "$ROOT/bench/pooling/installed_proxy.py" "$home"
    ln -s "$VENV/lib" "$home/lib"
    for each in "$home"/*.data/scripts/*; do write_emulated "$home/bin/${each##*/}" "$each"; done
    write_emulated "$home/bin/serve" "$ARM_PYTHON/bin/python3" -E -S "$home/installed_proxy.py"
    chmod -R a+rX "$home"
    as_tester env FLIGHTMODE_SERVE="$home/bin/serve" CARGO_TARGET_DIR="$home" "$home/bin/python" -m pytest "$@"
}

write_emulated() { # write_emulated SCRIPT COMMAND…
    printf '#!/bin/sh\nexec %s "$@"\n' "$ARM/run ${*:2}" >"$1"
    chmod 755 "$1"
}
