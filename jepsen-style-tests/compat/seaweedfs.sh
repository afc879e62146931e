# shellcheck shell=bash
# Starts the S3 server of SeaweedFS as the store of the tests' archives. It ends with the script that sources this file.
#
#   WEED=weed   the program of SeaweedFS

folder=$(mktemp -d)
# It also listens 10000 above each port, which must stay below the ports of outgoing connections.
port=$((11000 + RANDOM % 1000 * 4))
cat >"$folder/users.json" <<'END'
{"identities": [{"name": "test", "credentials": [{"accessKey": "test", "secretKey": "secret"}], "actions": ["Admin"]}]}
END
cat >"$folder/options" <<END
AWS_ENDPOINT=http://127.0.0.1:$((port + 3))
AWS_ALLOW_HTTP=true
AWS_ACCESS_KEY_ID=test
AWS_SECRET_ACCESS_KEY=secret
END
"${WEED:-weed}" server -dir="$folder" -ip=127.0.0.1 \
    -master.port="$port" -volume.port=$((port + 1)) -filer.port=$((port + 2)) \
    -master.volumeSizeLimitMB=256 -volume.max=100 -s3 -s3.port=$((port + 3)) -s3.config="$folder/users.json" \
    >"$folder/log" 2>&1 &
server=$!
trap 'kill -9 "$server" || true; rm -rf "$folder"' EXIT
s3_put() { # <path> <arguments of curl>...
    curl --silent --show-error --fail --retry 60 --retry-delay 1 --retry-all-errors --aws-sigv4 aws:amz:us-east-1:s3 \
        --user test:secret --request PUT "http://127.0.0.1:$((port + 3))/$1" "${@:2}" 2>"$folder/curl.log" ||
        { tail -n 5 "$folder/curl.log" "$folder/log" >&2; exit 1; }
}
s3_put archive
export HOLDFAST_TEST_ARCHIVE_URL=s3://archive HOLDFAST_TEST_ARCHIVE_OPTIONS=$folder/options
