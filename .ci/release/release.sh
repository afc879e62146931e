#!/usr/bin/env bash
# Builds all that a release has into target/artifacts, from the last commit. It publishes nothing.
#
#   TAG=v0.1.0   fail unless this is the version, and the changelog has its date
#   PGO=0        as for dist.sh
set -euo pipefail
cd "$(dirname "$0")/../.."

fail() { echo "no release: $*" >&2; exit 1; }

readonly out=target/artifacts
version=$(cargo pkgid --package holdfast-node | sed 's/.*@//')

# First, because the build takes long.
missing=()
cargo deb --version >/dev/null 2>&1 || missing+=("cargo-deb (cargo install --locked cargo-deb)")
cargo cyclonedx --version >/dev/null 2>&1 || missing+=("cargo-cyclonedx (cargo install --locked cargo-cyclonedx)")
command -v mdbook >/dev/null || missing+=("mdbook (cargo install --locked mdbook)")
command -v helm >/dev/null || missing+=("helm (conda-forge: kubernetes-helm)")
command -v npm >/dev/null || missing+=("npm (Node.js 26 or newer)")
{ command -v busybox && ! ldd "$(command -v busybox)"; } >/dev/null 2>&1 || missing+=("busybox (Debian: busybox-static)")
{ docker info || podman info || buildah info; } >/dev/null 2>&1 || missing+=("docker that runs, podman or buildah")
profdata=${LLVM_PROFDATA:-$(rustc --print target-libdir)/../bin/llvm-profdata}
[ "${PGO:-1}" = 0 ] || command -v "$profdata" >/dev/null || missing+=("llvm-profdata (rustup component add llvm-tools)")
[ "${#missing[@]}" = 0 ] || fail "these programs are missing:$(printf '\n  %s' "${missing[@]}")"
[ -z "$(git status --porcelain)" ] || fail "the checkout has changes; commit or remove them"
# The server embeds the committed bundle, which is too dense for a review.
make console
git diff --quiet || fail "node/console/dist is not built from its sources; commit it"
for field in version appVersion; do
    grep -qx "$field: $version" deploy/helm/holdfast/Chart.yaml || fail "$field of the chart is not $version"
done
[ -e "jepsen-style-tests/tests/fixtures/$version.tar.gz" ] || fail "$version has no fixture; run: make fixture"
if [ -n "${TAG:-}" ]; then
    [ "$TAG" = "v$version" ] || fail "the tag $TAG is not the version $version"
    grep -qE "^## $version \([0-9-]{10}\)" CHANGELOG.md || fail "CHANGELOG.md has no date for $version"
    ! grep -qi unreleased README.md || fail "README.md calls this version unreleased"
fi

rm -rf "$out"
mkdir -p "$out"
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH

.ci/site.py
tar --create --gzip --owner=0 --group=0 --file "$out/holdfast-$version-site.tar.gz" --directory target site
# From the commit, because Helm would also pack files that git ignores.
git archive --prefix chart/ HEAD:deploy/helm/holdfast | tar --extract --directory "$out"
helm package --destination "$out" "$out/chart"
rm -r "$out/chart"
mv "$out/holdfast-$version.tgz" "$out/holdfast-$version-chart.tgz"

# Cargo builds each crate from its package, so a file that is left out fails here.
cargo package --locked --package holdfast-proto --package holdfast-client
cp target/package/holdfast-{proto,client}-"$version".crate "$out"

# cargo-cyclonedx lists the crates of all features of the workspace, and nothing but crates. This keeps those that the
# program links, and adds the C libraries.
complete_bom() { # <folder of the crate>
    python3 - "$1" <<'END'
import glob, json, os, re, subprocess, sys

folder = sys.argv[1]
output = lambda command: subprocess.check_output(command, shell=True, text=True, cwd=folder).strip()
tree = output("cargo tree --locked --edges normal,no-proc-macro --prefix none").splitlines()
linked = {(words[0], words[1][1:]) for words in map(str.split, tree)}
bom = json.loads(open(f"{folder}/release-bom.json").read().replace(f"path+file://{os.getcwd()}", "path+file://"))
bom["components"] = [part for part in bom["components"] if (part["name"], part["version"]) in linked]
kept = {part["bom-ref"] for part in [bom["metadata"]["component"], *bom["components"]]}
bom["dependencies"] = [
    {"ref": it["ref"], "dependsOn": [ref for ref in it.get("dependsOn", []) if ref in kept]}
    for it in bom["dependencies"] if it["ref"] in kept
]
native = {
    "rust": output("rustc --version").split()[1],
    "glibc": output("getconf GNU_LIBC_VERSION").split()[1],
    "gcc": output("cc -dumpfullversion"),
}
# As in librocksdb-sys 0.19.0+11.8.1, and lz4-sys 1.11.1+lz4-1.10.0.
native |= {
    name.removeprefix("lib").removesuffix("-sys"): version.split("+")[1].split("-")[-1]
    for name, version in linked if name.endswith("-sys") and "+" in version
}
# Only a header of aws-lc-sys has the version of its library.
home = os.environ.get("CARGO_HOME", os.path.expanduser("~/.cargo"))
crate = glob.glob(f"{home}/registry/src/*/aws-lc-sys-{dict(linked)['aws-lc-sys']}")[0]
header = open(f"{crate}/aws-lc/include/openssl/base.h").read()
native["aws-lc"] = re.search(r'define AWSLC_VERSION_NUMBER_STRING "(.+)"', header)[1]
for name, version in sorted(native.items()):
    purl = f"pkg:generic/{name}@{version}"
    bom["components"].append({"type": "library", "name": name, "version": version, "purl": purl})
json.dump(bom, sys.stdout, indent=2)
END
}

# The tool writes a file into the folder of each crate.
cargo cyclonedx --quiet --format json --spec-version 1.5 --override-filename release-bom
for program in holdfast:node holdfastctl:client/ctl; do
    complete_bom "${program#*:}" >"$out/${program%:*}-$version.cdx.json"
done
git clean --quiet --force '*/release-bom.json'
(cd node/console && npm sbom --sbom-format cyclonedx --package-lock-only --omit dev) >"$out/console-$version.cdx.json"

rm -rf target/dist
.ci/release/dist.sh
cp target/dist/*.{deb,tar.gz} "$out"
ARCHIVE=$out/holdfast-$version-image-$(uname -m).tar deploy/docker/build.sh

(cd "$out" && sha256sum -- * | tee ../SHA256SUMS && mv ../SHA256SUMS .)
echo "Version $version of commit $(git rev-parse --short HEAD) is in $out"
