name: Setup
description: Frees disk space, selects the compilers, and restores the compiled RocksDB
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
    - run: rustup default 1.100.1
      shell: bash
    # The runner's default GCC does not know C23.
    - run: sudo ln -s /usr/bin/gcc-14 /usr/local/bin/cc
      shell: bash
    - if: inputs.cache == 'true'
      uses: actions/cache@v5
      with:
        path: ~/.cache/ccache
        key: ccache-${{ runner.arch }}-${{ hashFiles('Cargo.lock', '.cargo/*') }}
        restore-keys: ccache-${{ runner.arch }}-
