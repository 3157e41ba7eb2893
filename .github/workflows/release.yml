# Publishes the artifacts of `make dist` for each tag like v0.1.0: a release with signed files, and
# images and charts on ghcr.io.
name: release

on:
  push:
    tags: ["v*"]

permissions: {}

env:
  # The Rust version of .ci/scripts/rust.sh, instead of the runner's.
  PINNED_RUST: "1"

jobs:
  tests:
    uses: ./.github/workflows/tests.yml
    permissions:
      contents: read

  e2e:
    uses: ./.github/workflows/e2e.yml
    permissions:
      contents: read

  build:
    name: make dist
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # Binaries run with the glibc that they were built with, and with newer ones. Debian 12 has an
    # old one.
    container: rust:1.100.1-bookworm
    timeout-minutes: 120
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Compare the tag with the version in Cargo.toml
        run: grep --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      # The checkout belongs to the runner's user, not to the container's.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: REGISTRY="ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" make dist
        shell: bash
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: ${{ matrix.runner }}
          path: target/dist/
          if-no-files-found: error

  verify:
    name: test the release artifacts
    needs: build
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: ${{ matrix.runner }}
          path: target/dist
      - uses: ./.github/actions/client-languages
      - name: Test the packages and the image
        run: |
          curl --fail --silent --location --output kubeadm "https://dl.k8s.io/release/v1.37.2/bin/linux/$(dpkg --print-architecture)/kubeadm"
          chmod +x kubeadm
          sudo make e2e SUITE=packages KUBEADM="$PWD/kubeadm"
      - name: Test the upgrade from the last release
        run: |
          tar --extract --file target/dist/*-linux-*.tar.gz --strip-components 1 --directory "$RUNNER_TEMP"
          METASTORE_BIN="$RUNNER_TEMP/bin/metastore" make e2e SUITE=upgrade
      - name: Start the Compose examples
        run: |
          docker load --input target/dist/*-images.tar
          for file in examples/compose/*.yaml; do
            docker compose --file "$file" up --wait
            docker compose --file "$file" down --volumes
          done
      - name: Smoke test the operator image
        run: |
          for binary in metastore-operator kubectl-metastore metastoreutl metastore-history; do
            docker run --rm --pull never --entrypoint "$binary" "metastore-operator:${GITHUB_REF_NAME#v}" --version
          done
      # Only the x86-64 build has the charts and the manifest.
      - name: Install the charts and the manifest on kind
        if: runner.arch == 'X64'
        run: |
          export REGISTRY="ghcr.io/${GITHUB_REPOSITORY_OWNER,,}"
          make e2e SUITE=kind ARGUMENTS=charts
          make e2e SUITE=kind ARGUMENTS=manifest
      - name: Run the conformance suites
        run: |
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
          make conformance SERVER="$RUNNER_TEMP/bin/metastore"

  publish:
    needs: [tests, e2e, verify]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
      # For signing with Sigstore.
      id-token: write
      attestations: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          pattern: ubuntu-*
          path: dist
          merge-multiple: true
      - name: Publish the images and the charts
        run: |
          registry=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}
          version=${GITHUB_REF_NAME#v}
          add_subject() {
            skopeo inspect --raw "docker://$1:$version" >manifest
            echo "$(sha256sum manifest | cut -d' ' -f1)  $1" >>subjects
          }
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for image in metastore metastore-operator; do
            for architecture in amd64 arm64; do
              skopeo copy "docker-archive:dist/metastore-$version-linux-$architecture-images.tar:$image:$version" \
                "docker://$registry/$image:$version-$architecture"
            done
            docker buildx imagetools create --tag "$registry/$image:$version" "$registry/$image:$version"-{amd64,arm64}
            add_subject "$registry/$image"
          done
          for chart in dist/*.tgz; do
            helm push "$chart" "oci://$registry/charts"
            add_subject "$registry/charts/$(basename "$chart" "-$version.tgz")"
          done
          (cd dist && sha256sum -- *) >>subjects
      - name: Sign the images, the charts and the files
        uses: actions/attest-build-provenance@977bb373ede98d70efdf65b84cb5f73e068dcc2a # v3
        with:
          subject-checksums: subjects
      - name: Publish the files
        run: |
          gh release create "$GITHUB_REF_NAME" dist/* --repo "$GITHUB_REPOSITORY" --verify-tag \
            --notes "[Changes]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)"
