#!/usr/bin/env bash
# Builds the server with profile-guided optimization, into target/pgo/holdfast: an instrumented build serves the
# benchmarks, and its counters guide a second build.
# Arguments are passed to rustc for the program of the second build.
#   PGO_PROFILE    target/pgo/holdfast.profdata of an earlier run, which replaces the first build.
#                  Functions that have changed since then get no profile.
#   BENCH_BIN      the load generator; by default it is built
#   LLVM_PROFDATA  of the LLVM version that `rustc -vV` shows; default: that of `rustup component add llvm-tools`
set -euo pipefail
cd "$(dirname "$0")/.."

host=$(rustc --print host-tuple)
profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata}
readonly host profdata bench=${BENCH_BIN:-target/release/bench} out=$PWD/target/pgo
readonly work=$out/work profile=${PGO_PROFILE:-$out/holdfast.profdata}
if ! command -v "$profdata" >/dev/null; then
    echo "llvm-profdata is missing. Run: rustup component add llvm-tools, or set LLVM_PROFDATA." >&2
    echo "For packages with a slower server, run: make dist PGO=0" >&2
    exit 1
fi
[ -z "${PGO_PROFILE:-}" ] || "$profdata" show "$profile" >/dev/null
export CARGO_TARGET_DIR=target
rm -rf "$work" "$out/at-exit" "$out/holdfast"
mkdir -p "$work/counters"

build() { # <file> <flag for all crates> [flags for the program]
    # With --target, build scripts get no flags, and the ordinary release build stays cached.
    CARGO_ENCODED_RUSTFLAGS=$2 cargo rustc --release --locked --target "$host" -p holdfast-node --bin holdfast -- "${@:3}"
    cp "target/$host/release/holdfast" "$1"
}

train() { # <arguments of the benchmark>
    PGO_COUNTERS=$work/counters "$bench" "$@" --only holdfast --holdfast "$work/instrumented" --rounds 1 --seed 7 >/dev/null
}

if [ -z "${PGO_PROFILE:-}" ]; then
    [ -n "${BENCH_BIN:-}" ] || cargo build --release --locked --workspace --bin bench
    [ -x "$bench" ] || { echo "$bench is not a program; check BENCH_BIN" >&2; exit 1; }
    cc -c -fPIE -o "$out/writer.o" deploy/pgo-writer.c
    build "$work/instrumented" "-Cprofile-generate=$out/at-exit" "-Clink-arg=$out/writer.o"
    train --no-ceiling --seconds 2 --clients 1,200 --value-bytes 300
    train --no-ceiling --seconds 2 --clients 200 --value-bytes 3000 --workload put,get --keys 2000
    train kubernetes --no-maximum --seconds 10 --nodes 2000 --pods 5000
    "$profdata" merge --output "$profile" "$work"/counters/*.profraw
fi

# Cargo compares flags, so a name with the digest makes it rebuild all crates for another profile.
used=$work/$(sha256sum <"$profile" | cut -c1-16).profdata
cp --preserve=timestamps "$profile" "$used"

# Puts the functions that have run side by side, so that fewer pages of the program are resident. This needs lld.
"$profdata" show --covered "$used" | sed 's/.*;//' >"$work/order"
order=("-Clink-arg=-Wl,--no-warn-symbol-ordering,--symbol-ordering-file=$work/order")
if ! rustc - -o "$work/probe" "${order[@]}" <<<'fn main() {}' 2>/dev/null; then
    echo "the linker cannot order functions; going on without it" >&2
    order=()
fi

build "$out/holdfast" "-Cprofile-use=$used" "${order[@]}" "$@"
echo "built target/pgo/holdfast"
