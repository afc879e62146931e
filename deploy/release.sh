#!/usr/bin/env bash
# Builds all that a release has into target/artifacts, from the last commit. It publishes nothing.
#
#   TAG=v0.1.0   fail unless this is the version, and the changelog has its date
#   PGO=0        as for dist.sh
set -euo pipefail
cd "$(dirname "$0")/.."

fail() { echo "no release: $*" >&2; exit 1; }

readonly out=target/artifacts
version=$(cargo pkgid --package holdfast-node | sed 's/.*@//')

# First, because the build takes long.
missing=()
cargo deb --version >/dev/null 2>&1 || missing+=("cargo-deb (cargo install --locked cargo-deb)")
cargo cyclonedx --version >/dev/null 2>&1 || missing+=("cargo-cyclonedx (cargo install --locked cargo-cyclonedx)")
command -v mdbook >/dev/null || missing+=("mdbook (cargo install --locked mdbook)")
command -v helm >/dev/null || missing+=("helm (conda-forge: kubernetes-helm)")
command -v npm >/dev/null || missing+=("npm (Node.js 20 or newer)")
command -v busybox >/dev/null || missing+=("busybox (Debian: busybox-static)")
command -v docker podman buildah >/dev/null || missing+=("docker, podman or buildah")
[ "${#missing[@]}" = 0 ] || fail "these programs are missing:$(printf '\n  %s' "${missing[@]}")"
[ -z "$(git status --porcelain)" ] || fail "the checkout has changes; commit or remove them"
for field in version appVersion; do
    grep -qx "$field: $version" deploy/helm/holdfast/Chart.yaml || fail "$field of the chart is not $version"
done
[ -e "jepsen-style-tests/tests/fixtures/$version.tar.gz" ] || fail "$version has no fixture; run: make fixture"
if [ -n "${TAG:-}" ]; then
    [ "$TAG" = "v$version" ] || fail "the tag $TAG is not the version $version"
    grep -qE "^## $version \([0-9-]{10}\)" CHANGELOG.md || fail "CHANGELOG.md has no date for $version"
fi

rm -rf "$out"
mkdir -p "$out"
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH

deploy/site.py
tar --create --gzip --owner=0 --group=0 --file "$out/holdfast-$version-site.tar.gz" --directory target site
helm package --destination "$out" deploy/helm/holdfast
mv "$out/holdfast-$version.tgz" "$out/holdfast-$version-chart.tgz"

# Cargo builds each crate from its package, so a file that is left out fails here.
cargo package --locked --package holdfast-proto --package holdfast-client
cp target/package/holdfast-{proto,client}-"$version".crate "$out"

# The tool writes a file into the folder of each crate.
cargo cyclonedx --quiet --format json --spec-version 1.5 --override-filename release-bom
for program in holdfast:node holdfastctl:client/ctl; do
    sed "s|path+file://$PWD|path+file://|g" "${program#*:}/release-bom.json" >"$out/${program%:*}-$version.cdx.json"
done
git clean --quiet --force '*/release-bom.json'
(cd node/console && npm sbom --sbom-format cyclonedx --package-lock-only --omit dev) >"$out/console-$version.cdx.json"

deploy/dist.sh
cp target/dist/*.{deb,tar.gz} "$out"
ARCHIVE=$out/holdfast-$version-image-$(uname -m).tar deploy/docker/build.sh

(cd "$out" && sha256sum -- * | tee ../SHA256SUMS && mv ../SHA256SUMS .)
echo "Version $version of commit $(git rev-parse --short HEAD) is in $out"
