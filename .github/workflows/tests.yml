# Runs on every push to main and every pull request. The same commands work locally.
name: tests

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: tests-${{ github.ref }}
  cancel-in-progress: true

env:
  # The Rust version of .ci/scripts/rust.sh, instead of the runner's.
  PINNED_RUST: "1"

jobs:
  test:
    name: ${{ matrix.command }} on ${{ matrix.runner }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - runner: ubuntu-24.04
            command: .ci/run
          - runner: ubuntu-24.04-arm
            command: make test
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: Swatinem/rust-cache@c19371144df3bb44fab255c43d04cbc2ab54d1c4 # v2.9.1
        with:
          # RocksDB and the external tools.
          cache-directories: ~/.cache/metastore
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - uses: ./.github/actions/client-languages
      # Root is for the Kubernetes nodes, and for the full-disk and DNS discovery tests.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" ${{ matrix.command }}
      - run: sudo chown -R "$USER" target ~/.cargo ~/.cache

  audit:
    name: make audit docs
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: Swatinem/rust-cache@c19371144df3bb44fab255c43d04cbc2ab54d1c4 # v2.9.1
        with:
          # RocksDB and the external tools.
          cache-directories: ~/.cache/metastore
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: make audit
      - run: make docs

  # The server and metastoreutl need Linux.
  macos:
    name: client tools on macOS
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: Swatinem/rust-cache@c19371144df3bb44fab255c43d04cbc2ab54d1c4 # v2.9.1
        with:
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: .ci/scripts/rust.sh >>"$GITHUB_PATH"
      - run: cargo build --locked --package metastorectl --package metastore-history --package metastore-operator
      - name: Smoke test
        working-directory: target/debug
        run: |
          ./metastorectl version
          ./kubectl-metastore --version
          tar -xzf ../../tests/integration/formats/fixtures.tar.gz age.key history
          ./metastore-history status --verify --from=history --age-key-file=age.key
          ./metastore-history export --from=history --age-key-file=age.key exported.db
