# shellcheck shell=bash
# Installs the etcd clients of client/examples into $packages, which is kept for the next run. Sourced in the root.

packages=${COMPAT_DIR:-target/compat}/examples
mkdir -p "$packages"

install_aetcd() {
    python3 -m venv "$packages/venv"
    "$packages/venv/bin/pip" install --quiet --disable-pip-version-check -r client/examples/python/requirements.txt
}

install_etcd3() {
    mkdir -p "$packages/typescript"
    cp client/examples/typescript/package.json "$packages/typescript"
    (cd "$packages/typescript" && npm install --loglevel error --ignore-scripts --no-audit --no-fund >/dev/null)
}
