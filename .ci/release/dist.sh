#!/usr/bin/env bash
# Builds static binaries, and packs them with manual pages and completions: a tarball and a Debian package in
# target/dist. Needs cargo-deb. pgo.sh builds the server, unless PGO=0.
set -euo pipefail
cd "$(dirname "$0")/../.."

readonly dist=target/dist files=target/dist/files
cargo deb --version >/dev/null 2>&1 || { echo "run: cargo install --locked cargo-deb" >&2; exit 1; }
rm -rf "$files"
mkdir -p "$files"/{bin,man,completion/{bash,zsh,fish}}

# RocksDB's crate links the C++ library by name. The linker takes the static one if it finds no other beside it.
rm -rf target/static
install -D -m 644 "$(cc -print-file-name=libstdc++.a)" target/static/libstdc++.a
# mimalloc defines `new` and `delete`. If the linker met those of the library first, it would fail at the duplicates.
ar t target/static/libstdc++.a | grep -E '^(new|del)_op' | xargs ar d target/static/libstdc++.a
cc -std=gnu23 -c -fPIE -o target/static/lookup.o .ci/release/static-lookup.c

# Only the last crate gets these flags, so that the libraries of other builds are reused.
static=(-C target-feature=+crt-static -L native=target/static -C link-arg=target/static/lookup.o)
# The libraries of a GCC that was built for a glibc before 2.34 refer to the thread functions weakly. A static link
# would leave these null, and RocksDB could not start a thread.
for name in $(nm --quiet target/static/libstdc++.a "$(cc -print-file-name=libgcc_eh.a)" |
    awk '$1 == "w" && $2 ~ /pthread_|sched_/ { print $2 }' | sort -u); do
    static+=(-C "link-arg=-Wl,--undefined=$name")
done

build() { # <package> <binary>
    cargo rustc --release --locked --package "$1" --bin "$2" -- "${static[@]}"
    add target/release "$2"
}

add() { # <directory> <binary>
    local binary=$files/bin/$2
    # Function names stay, for backtraces and profiles.
    strip --strip-debug -o "$binary" "$1/$2"
    if readelf --dynamic "$binary" | grep NEEDED; then
        echo "$binary is not static" >&2
        exit 1
    fi
    "$binary" man "$files/man"
    "$binary" completion bash >"$files/completion/bash/$2"
    "$binary" completion zsh >"$files/completion/zsh/_$2"
    "$binary" completion fish >"$files/completion/fish/$2.fish"
}

# The licenses of what is linked in, which require their notices in each copy.
notices() {
    local crate version license folder
    cargo tree --locked --package holdfast-node --package holdfast-ctl --edges normal,no-proc-macro --prefix none \
        --format '{p} {l}' | sed -E '/^(holdfast|$)/d; s/ \(\*\)$//' | sort -u | while read -r crate version license; do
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

rm -f "$dist"/*.{deb,tar.gz} "$dist/SHA256SUMS"
cp -r README.md CHANGELOG.md SECURITY.md LICENSE docs "$files"
# The demos run only in a checkout.
rm -r "$files/docs/demos"
cargo deb --quiet --package holdfast-node --no-build --no-strip --output "$dist/"
cp deploy/{systemd/*.service,config/holdfast.yaml,kubernetes/agent-sidecar.yaml} "$files"
name=holdfast-$(cargo pkgid --package holdfast-node | sed 's/.*@//')-linux-$(uname -m)
tar --create --gzip --owner=0 --group=0 --file "$dist/$name.tar.gz" --directory "$dist" --transform "s/^files/$name/" files
(cd "$dist" && sha256sum ./*.deb ./*.tar.gz | tee SHA256SUMS)
