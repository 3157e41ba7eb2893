# Every end-to-end suite, on the newest Kubernetes. The nightly and release workflows call this one.
# `make test` fails if a suite of tests/e2e is missing here.
name: e2e

on:
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

env:
  # The Rust version of .ci/scripts/rust.sh, instead of the runner's.
  PINNED_RUST: "1"

jobs:
  # As for a release: `make dist` needs the glibc of Debian 12.
  dist:
    runs-on: ubuntu-24.04
    container: rust:1.100.1-bookworm
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make dist
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: e2e-dist
          path: target/dist/
          if-no-files-found: error

  e2e:
    needs: dist
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: arm64
            command: make e2e SUITE=arm64
          - name: cargo-install
            command: make e2e SUITE=cargo-install
          - name: control-plane
            command: make e2e SUITE=control-plane
          - name: endurance
            command: make e2e SUITE=endurance
          - name: kind
            command: make e2e SUITE=kind ARGUMENTS=charts; make e2e SUITE=kind ARGUMENTS=manifest
          - name: kubeadm
            command: make e2e SUITE=kubeadm PROFILE=release
          - name: live-migration
            command: make e2e SUITE=live-migration
          - name: dial-graphs
            command: make e2e SUITE=dial-graphs
          - name: object-stores
            command: make e2e SUITE=object-stores
          - name: operator
            command: make e2e SUITE=operator PROFILE=release
          - name: operator-chaos
            command: make e2e SUITE=operator PROFILE=release PARTS=chaos
          - name: operator-fleet
            command: make e2e SUITE=operator PROFILE=release PARTS=fleet
          - name: operator-ipv6
            command: make e2e SUITE=operator PARTS=core IP_FAMILY=ipv6
          - name: packages
            command: make e2e SUITE=packages
          - name: quick-start
            command: make e2e SUITE=quick-start PROVIDER=kind; make e2e SUITE=quick-start PROVIDER=nodes
          - name: runbooks
            command: make e2e SUITE=runbooks
          - name: undo
            command: make e2e SUITE=undo
          - name: upgrade
            command: make e2e SUITE=upgrade
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    env:
      KUBERNETES_FROM: source
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0
      - uses: Swatinem/rust-cache@c19371144df3bb44fab255c43d04cbc2ab54d1c4 # v2.9.1
        with:
          key: ${{ matrix.name }}
          # RocksDB, Kubernetes and the other external tools.
          cache-directories: ~/.cache/metastore
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: e2e-dist
          path: target/dist
      - uses: ./.github/actions/client-languages
      # Several suites need root. Setting `shell` explicitly enables pipefail.
      - shell: bash
        env:
          COMMAND: ${{ matrix.command }}
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" bash -ec "$COMMAND" 2>&1 | tee "$RUNNER_TEMP/output.log"
      - if: always()
        run: sudo chown -R "$USER" . ~/.cargo ~/.cache
      - if: failure() || cancelled()
        uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: e2e-${{ matrix.name }}
          path: |
            ${{ runner.temp }}/output.log
            target/e2e-kubeadm/
            target/e2e-operator/
            target/endurance/
            target/kind/
