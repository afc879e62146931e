name: Setup
description: Frees disk space, selects the compiler, and restores the compiled RocksDB
inputs:
  cache:
    description: Whether to use what earlier jobs have compiled
    default: "true"
runs:
  using: composite
  steps:
    # The builds need more than a hosted runner has free.
    - run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet /opt/ghc /usr/local/.ghcup
      shell: bash
    # A fixed version, because a new lint would fail every change.
    - run: rustup default 1.95.0
      shell: bash
    - if: inputs.cache == 'true'
      uses: actions/cache@v4
      with:
        path: ~/.cache/ccache
        key: ccache-${{ runner.arch }}-${{ hashFiles('Cargo.lock', '.cargo/*') }}
        restore-keys: ccache-${{ runner.arch }}-
