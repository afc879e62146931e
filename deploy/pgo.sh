#!/usr/bin/env bash
# Builds the server with profile-guided optimization, into target/pgo/holdfast: an instrumented build serves the
# benchmarks, and its counters guide a second build.
#   BENCH_BIN      the load generator; default: target/release/bench
#   LLVM_PROFDATA  of the LLVM version that `rustc -vV` shows; default: that of `rustup component add llvm-tools`
set -euo pipefail
cd "$(dirname "$0")/.."

host=$(rustc --print host-tuple)
profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata}
readonly host profdata bench=${BENCH_BIN:-target/release/bench} out=$PWD/target/pgo
command -v "$profdata" >/dev/null || { echo "run: rustup component add llvm-tools, or set LLVM_PROFDATA" >&2; exit 1; }
[ -x "$bench" ] || { echo "$bench is missing; run: make pgo" >&2; exit 1; }
export CARGO_TARGET_DIR=target
rm -rf "$out"
mkdir -p "$out"

build() { # <file> <flag for all crates> [flags for the program]
    # With --target, build scripts get no flags, and the ordinary release build stays cached.
    CARGO_ENCODED_RUSTFLAGS=$2 cargo rustc --release --locked --target "$host" -p holdfast-node --bin holdfast -- "${@:3}"
    cp "target/$host/release/holdfast" "$out/$1"
}

train() { # <arguments of the benchmark>
    PGO_COUNTERS=$out/counters "$bench" "$@" --only holdfast --holdfast "$out/instrumented" --rounds 1 --seed 7 >/dev/null
}

cc -c -fPIE -o "$out/writer.o" deploy/pgo-writer.c
build instrumented "-Cprofile-generate=$out/at-exit" "-Clink-arg=$out/writer.o"

mkdir "$out/counters"
train --no-ceiling --seconds 2 --clients 1,200 --value-bytes 300
train --no-ceiling --seconds 2 --clients 200 --value-bytes 3000 --workload put,get --keys 2000
train kubernetes --no-maximum --seconds 10 --nodes 2000 --pods 5000
"$profdata" merge --output "$out/holdfast.profdata" "$out"/counters/*.profraw

# Puts the functions that have run side by side, so that fewer pages of the program are resident. This needs lld.
"$profdata" show --covered "$out/holdfast.profdata" | sed 's/.*;//' >"$out/order"
order=("-Clink-arg=-Wl,--no-warn-symbol-ordering,--symbol-ordering-file=$out/order")
if ! rustc - -o "$out/probe" "${order[@]}" <<<'fn main() {}' 2>/dev/null; then
    echo "the linker cannot order functions; going on without it" >&2
    order=()
fi

build holdfast "-Cprofile-use=$out/holdfast.profdata" "${order[@]}"
echo "built target/pgo/holdfast"
