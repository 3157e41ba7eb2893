# Checks that are too slow for every commit, or that can start failing without a code change.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  # The Rust version of .ci/scripts/rust.sh, instead of the runner's.
  PINNED_RUST: "1"

jobs:
  e2e:
    uses: ./.github/workflows/e2e.yml

  nightly:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: simulate
            command: make simulate DURATION=30m
          - name: planted-bugs
            command: make planted-bugs
          - name: fresh-seed
            command: make soak ROUNDS=1
          - name: fuzz
            command: make fuzz
            workspace: tests/fuzz
          - name: conformance
            # The suites run in network namespaces, which Ubuntu denies to ordinary users.
            command: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0; make conformance
          - name: dockerfile
            command: docker build --output target .; docker load --input target/images.tar; docker compose --file examples/compose/one-member.yaml up --wait
          - name: audit
            command: make audit
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0
      - uses: Swatinem/rust-cache@c19371144df3bb44fab255c43d04cbc2ab54d1c4 # v2.9.1
        with:
          key: ${{ matrix.name }}
          workspaces: ${{ matrix.workspace || '.' }}
          # RocksDB and the external tools.
          cache-directories: ~/.cache/metastore
      - uses: ./.github/actions/client-languages
      # Setting `shell` explicitly enables pipefail.
      - shell: bash
        env:
          COMMAND: ${{ matrix.command }}
        run: bash -ec "$COMMAND" 2>&1 | tee "$RUNNER_TEMP/output.log"
      - if: failure() || cancelled()
        uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: ${{ matrix.name }}
          path: |
            ${{ runner.temp }}/output.log
            tests/fuzz/target/failures/
            tests/fuzz/target/*.log
            target/conformance/
