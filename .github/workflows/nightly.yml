name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  test:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        include:
          - { name: slow, run: make test-slow }
          # A failure prints the command that repeats its seed.
          - { name: seeds, run: 'make sim TEST=campaigns SEED="$(date +%s)" SEEDS=300' }
          - { name: region-seeds, run: 'make sim TEST=region_faults SEED="$(date +%s)" SEEDS=100' }
          - { name: migration-seeds, run: 'make sim TEST=migration_faults SEED="$(date +%s)" SEEDS=100' }
          - { name: scenario-seeds, run: 'make sim TEST=scenarios SEED="$(date +%s)" SEEDS=10 sim_output=' }
          - { name: fuzz, run: make fuzz MINUTES=20 }
          - { name: soak, run: make soak }
          - { name: upgrade, run: make upgrade-test }
          - { name: rustdoc, run: make rustdoc }
          - { name: advisories, run: .ci/deps --check && cargo deny check advisories }
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - run: ${{ matrix.run }}
      - if: failure() || matrix.name == 'soak'
        uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.name }}
          path: |
            target/test
            target/fuzz/findings
            target/soak/usage.*
