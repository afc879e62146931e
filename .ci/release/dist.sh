#!/usr/bin/env bash
# Builds static binaries, and packs them with manual pages and completions: a tarball and a Debian package in
# target/dist. Needs cargo-deb.
#
#   PGO=0        build the server without pgo.sh
#   ARCH=arm64   or amd64; default: that of this machine. A cross-build has no PGO, which must run the server at speed
set -euo pipefail
cd "$(dirname "$0")/../.."

fail() { echo "no packages: $*" >&2; exit 1; }

case ${ARCH:-$(uname -m)} in
amd64 | x86_64) readonly machine=x86_64 debian_arch=amd64 ;;
arm64 | aarch64) readonly machine=aarch64 debian_arch=arm64 ;;
*) fail "unknown ARCH: ${ARCH:-$(uname -m)}; use amd64 or arm64" ;;
esac
readonly dist=target/dist files=target/dist/files triple=$machine-unknown-linux-gnu
cargo deb --version >/dev/null 2>&1 || fail "run: cargo install --locked cargo-deb"

# The prefix of the binary tools, the option of Cargo, its output, and what runs a program.
tools='' target=() built=target/release emulator=()
if [ "$machine" != "$(uname -m)" ]; then
    tools=$machine-linux-gnu- target=(--target "$triple") built=target/$triple/release emulator=("qemu-$machine") PGO=0
    type "${tools}g++" "qemu-$machine" >/dev/null 2>&1 ||
        fail "run: apt-get install g++-${machine/_/-}-linux-gnu qemu-user"
    [ -d "$(rustc --print target-libdir --target "$triple")" ] || fail "run: rustup target add $triple"
    target+=(--config "target.$triple.linker='${tools}gcc'")
fi
rm -rf "$files"
mkdir -p "$files"/{bin,man,completion/{bash,zsh,fish}}

# RocksDB's crate links the C++ library by name. The linker takes the static one if it finds no other beside it.
rm -rf target/static
install -D -m 644 "$("${tools}gcc" -print-file-name=libstdc++.a)" target/static/libstdc++.a
# mimalloc defines `new` and `delete`. If the linker met those of the library first, it would fail at the duplicates.
ar t target/static/libstdc++.a | grep -E '^(new|del)_op' | xargs "${tools}ar" d target/static/libstdc++.a
# The cross-compiler may be too old for the name gnu23.
"${tools}gcc" -std=gnu2x -c -fPIE -o target/static/lookup.o .ci/release/static-lookup.c

# Only the last crate gets these flags, so that the libraries of other builds are reused.
static=(-C target-feature=+crt-static -L native=target/static -C link-arg=target/static/lookup.o)
# A static program for arm64 has a fixed address anyway, and its C library reaches only 4,096 entries of the GOT.
[ "$machine" != aarch64 ] || static+=(-C relocation-model=static)
# The libraries of a GCC that was built for a glibc before 2.34 refer to the thread functions weakly. A static link
# would leave these null, and RocksDB could not start a thread.
for name in $("${tools}nm" --quiet target/static/libstdc++.a "$("${tools}gcc" -print-file-name=libgcc_eh.a)" |
    awk '$1 == "w" && $2 ~ /pthread_|sched_/ { print $2 }' | sort -u); do
    static+=(-C "link-arg=-Wl,--undefined=$name")
done

build() { # <package> <binary>
    cargo rustc --release --locked "${target[@]}" --package "$1" --bin "$2" -- "${static[@]}"
    add "$built" "$2"
}

add() { # <directory> <binary>
    local binary=$files/bin/$2
    # Function names stay, for backtraces and profiles.
    "${tools}strip" --strip-debug -o "$binary" "$1/$2"
    ! readelf --dynamic "$binary" | grep NEEDED || fail "$binary is not static"
    "${emulator[@]}" "$binary" man "$files/man"
    "${emulator[@]}" "$binary" completion bash >"$files/completion/bash/$2"
    "${emulator[@]}" "$binary" completion zsh >"$files/completion/zsh/_$2"
    "${emulator[@]}" "$binary" completion fish >"$files/completion/fish/$2.fish"
}

# The licenses of what is linked in, which require their notices in each copy.
notices() {
    local crate version license folder
    cargo tree --locked --package holdfast-node --package holdfast-ctl --edges normal,no-proc-macro --prefix none \
        --target "$triple" --format '{p} {l}' |
        sed -E '/^(holdfast|$)/d; s/ \(\*\)$//' | sort -u | while read -r crate version license; do
        printf '\n==== %s %s: %s\n' "$crate" "$version" "$license"
        folder=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$crate-${version#v}")
        # Deep enough for the C libraries in a crate, such as RocksDB.
        (cd "${folder[0]}" && find . -maxdepth 4 -type f -iregex '.*/\(licen[cs]e\|copying\|notice\)[^/]*' -print0 |
            sort -z | xargs -0 -r tail -v -n +1)
    done
    printf '\n==== The console\n'
    cat node/console/dist/licenses.txt
    printf '\n==== The GNU C and C++ libraries: LGPL-2.1-or-later, GPL-3.0-or-later WITH GCC-exception-3.1\n'
    cat /usr/share/doc/libc6/copyright 2>/dev/null || true
}
notices >"$files/THIRD-PARTY-NOTICES"

if [ "${PGO:-1}" = 0 ]; then
    build holdfast-node holdfast
else
    .ci/release/pgo.sh "${static[@]}"
    add target/pgo holdfast
fi
build holdfast-ctl holdfastctl

rm -f "$dist"/*_"$debian_arch".deb "$dist"/*-"$machine".tar.gz
cp -r README.md CHANGELOG.md SECURITY.md LICENSE docs "$files"
# The demos run only in a checkout.
rm -r "$files/docs/demos"
cargo deb --quiet --package holdfast-node --target "$triple" --no-build --no-strip --output "$dist/"
cp deploy/{systemd/*.service,config/holdfast.yaml,kubernetes/agent-sidecar.yaml} "$files"
name=holdfast-$(cargo pkgid --package holdfast-node | sed 's/.*@//')-linux-$machine
tar --create --gzip --owner=0 --group=0 --file "$dist/$name.tar.gz" --directory "$dist" --transform "s/^files/$name/" files
(cd "$dist" && sha256sum ./*.deb ./*.tar.gz | tee SHA256SUMS)
