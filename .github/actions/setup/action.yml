name: Setup
description: Frees disk space, and restores the compiled RocksDB
runs:
  using: composite
  steps:
    # The builds need more than a hosted runner has free.
    - run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet /opt/ghc /usr/local/.ghcup
      shell: bash
    - uses: actions/cache@v4
      with:
        path: ~/.cache/ccache
        key: ccache-${{ runner.arch }}-${{ hashFiles('Cargo.lock', '.cargo/*') }}
        restore-keys: ccache-${{ runner.arch }}-
