name: CI
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
permissions:
  contents: read
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 70
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/setup
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - run: .ci/run
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs
          path: target/test
  files:
    name: console and workflows
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-node@v7
        with:
          node-version-file: node/console/package.json
          package-manager-cache: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      # The committed bundle is too dense for a review.
      - run: make console && git diff --exit-code --stat
      - run: go run github.com/rhysd/actionlint/cmd/actionlint@v1.7.12
