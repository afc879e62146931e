name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: write
jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - name: Install the tools
        run: |
          sudo apt-get update -q
          sudo apt-get install -y -q busybox-static
          rustup component add llvm-tools
          cargo install --locked cargo-deb cargo-cyclonedx mdbook
      - run: make release TAG="$GITHUB_REF_NAME"
      # A person publishes the draft.
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." target/artifacts/*
        env:
          GH_TOKEN: ${{ github.token }}
