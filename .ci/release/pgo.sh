#!/usr/bin/env bash
# Builds the server with profile-guided optimization, into target/pgo/holdfast: an instrumented build serves the
# benchmarks, and its counters guide a second build.
# Arguments are passed to rustc for the program of the second build.
#   PGO_PROFILE    target/pgo/holdfast.profdata of an earlier run, which replaces the first build.
#                  Functions that have changed since then get no profile.
#   BENCH_BIN      the load generator; by default it is built
#   LLVM_PROFDATA  of the LLVM version that `rustc -vV` shows; default: that of `rustup component add llvm-tools`
#   PGO_CLANG      clang++ of the same major version, for RocksDB; default: clang++-<version> or clang++.
#                  Without one, only the Rust code is optimized.
set -euo pipefail
cd "$(dirname "$0")/../.."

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
mkdir -p "$work"

# Both languages write their counters through the runtime of rustc, whose format changes with the version of LLVM.
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
clang=${PGO_CLANG:-$(command -v "clang++-$llvm" || echo clang++)}
if [[ $("$clang" -dumpversion) = "$llvm".* ]]; then
    export PGO_CLANG=$clang
    # So that .cargo/cxx runs, which reads it.
    unset CXX
elif [ -n "${PGO_CLANG:-}" ]; then
    echo "$PGO_CLANG is not clang $llvm; check PGO_CLANG" >&2
    exit 1
else
    echo "clang++-$llvm is missing; going on without a profile for RocksDB" >&2
fi

build() { # <file> <option for all code> [flags for the program]
    [ -z "${PGO_CLANG:-}" ] || local -x CXXFLAGS="${CXXFLAGS:-} '-f$2'" CC_SHELL_ESCAPED_FLAGS=1
    # With --target, build scripts get no flags, and the ordinary release build stays cached.
    # Without the limit, LLVM inlines the startup and apply into two functions that take most of the build's time.
    CARGO_ENCODED_RUSTFLAGS=-C$2 cargo rustc --release --locked --target "$host" -p holdfast-node --bin holdfast -- \
        -Cllvm-args=-inline-max-stacksize=4096 "${@:3}"
    cp "target/$host/release/holdfast" "$1"
}

train() { # <folder for the counters> <arguments of the benchmark>
    mkdir -p "$work/$1"
    PGO_COUNTERS=$work/$1 "$bench" "${@:2}" --only holdfast --holdfast "$work/instrumented" --seed 7 >/dev/null
}

if [ -z "${PGO_PROFILE:-}" ]; then
    [ -n "${BENCH_BIN:-}" ] || cargo build --release --locked --workspace --bin bench
    [ -x "$bench" ] || { echo "$bench is not a program; check BENCH_BIN" >&2; exit 1; }
    cc -std=gnu23 -c -fPIE -o "$out/writer.o" .ci/release/pgo-writer.c
    build "$work/instrumented" "profile-generate=$out/at-exit" "-Clink-arg=$out/writer.o"
    train small --rounds 1 --no-ceiling --seconds 2 --clients 1,200 --value-bytes 300
    train small --rounds 1 --no-ceiling --seconds 2 --clients 200 --value-bytes 3000 --workload put,get --keys 2000
    train small workloads --rounds 1 --workload first-page,watch --seconds 3
    # For transactions with a comparison, leases and locks.
    train small overload --rounds 1 --load writes --factors 1 --keys 1 --seconds 2
    # For compactions and reads of files, because code that never runs is optimized for size.
    train large overhead growth --pairs 2 --seconds 1 --value-bytes 300 --keys 600000
    # Filling that state runs far more code than the requests, which would then count as cold.
    "$profdata" merge --output "$work/small.profdata" "$work"/small/*.profraw
    "$profdata" merge --output "$profile" --weighted-input=10,"$work/small.profdata" "$work"/large/*.profraw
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

build "$out/holdfast" "profile-use=$used" "${order[@]}" "$@"
echo "built target/pgo/holdfast"
