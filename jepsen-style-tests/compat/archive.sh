#!/usr/bin/env bash
# Tests and measures the archive with release builds: on a directory, and on the S3 server of SeaweedFS.
#
#   WEED=weed     the program of SeaweedFS; without it, S3 is skipped
#   ROUNDS=30     leaders to kill, one every 20 s
#   TARGETS=1000  random revisions and times to restore
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=.ci/skips.sh
. .ci/skips.sh

export HOLDFAST_BIN=$PWD/target/release/holdfast HOLDFASTCTL_BIN=$PWD/target/release/holdfastctl
weed=${WEED:-weed}
tests() { cargo test --workspace --test process -- --nocapture --test-threads=1 "$@"; }

echo "== a directory"
tests --include-ignored archive:: --skip attacked_bucket

command -v "$weed" >/dev/null || skip_rest "S3: SeaweedFS is not installed (conda-forge has the package seaweedfs)"
# shellcheck source=jepsen-style-tests/compat/seaweedfs.sh
. jepsen-style-tests/compat/seaweedfs.sh

echo "== S3"
tests conditional_put
tests deleted_prefix lost_cluster
HOLDFAST_KILL_ROUNDS=${ROUNDS:-30} HOLDFAST_TEST_KILL_INTERVAL_S=20 HOLDFAST_TEST_TARGETS=${TARGETS:-1000} \
    tests leaders_were_killed

echo "== S3 with versions"
s3_put "archive?versioning=" --header 'Content-Type: application/xml' --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
    --data '<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>'
tests --ignored attacked_bucket
report_skipped
