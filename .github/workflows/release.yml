name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  test:
    uses: ./.github/workflows/ci.yml
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v7
      # Without the cache, which any earlier job could have changed.
      - uses: ./.github/actions/setup
        with:
          cache: "false"
      - uses: actions/setup-node@v7
        with:
          node-version-file: node/console/package.json
          package-manager-cache: false
      - uses: actions/setup-python@v7
      - name: Install the tools
        run: |
          sudo apt-get update -q
          sudo apt-get install -y -q busybox-static
          rustup component add llvm-tools
          cargo install --locked cargo-deb@3.8.0 cargo-cyclonedx@0.5.10 mdbook@0.5.4
      - run: .ci/deps --check && cargo deny check advisories
      - run: TAG="$GITHUB_REF_NAME" make release
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: target/artifacts
  # On a machine of that kind, because profile-guided optimization must run the server at speed.
  arm64:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/setup
        with:
          cache: "false"
      - name: Install the tools
        run: |
          sudo apt-get update -q
          sudo apt-get install -y -q busybox-static
          rustup component add llvm-tools
          cargo install --locked cargo-deb@3.8.0
      - run: |
          SOURCE_DATE_EPOCH=$(git log -1 --format=%ct) ARCHIVE="target/dist/holdfast-${GITHUB_REF_NAME#v}-image-aarch64.tar" \
            make image
      - uses: actions/upload-artifact@v7
        with:
          name: release-arm64
          path: target/dist/holdfast*
  # A job of its own, so that no build script runs with a token that can write. A person publishes the draft.
  draft:
    needs: [test, build, arm64]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: release*
          merge-multiple: true
      - run: sha256sum -- *arm64* *aarch64* >>SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." ./*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
