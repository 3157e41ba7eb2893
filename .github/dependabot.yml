# One pull request a week for each ecosystem. A new major version of a crate gets its own.
version: 2
updates:
  - package-ecosystem: cargo
    directories: [/, /examples/rust]
    schedule: {interval: weekly}
    groups:
      compatible: {update-types: [minor, patch]}
    ignore:
      # Cargo.toml explains why it stays at 1.1.
      - dependency-name: idna_adapter
  - package-ecosystem: gomod
    directories: [/examples/go, /tests/integration/go, /tests/conformance, /tests/conformance/apiserver, /tests/conformance/apiserver/server, /tests/bench/cacher, /tests/bench/clientv3]
    schedule: {interval: weekly}
    groups:
      go: {patterns: ["*"]}
  - package-ecosystem: github-actions
    directories: [/, /.github/actions/client-languages]
    schedule: {interval: weekly}
    groups:
      actions: {patterns: ["*"]}
  - package-ecosystem: docker
    directory: /
    schedule: {interval: weekly}
  - package-ecosystem: maven
    directory: /tests/integration/clients/java
    schedule: {interval: weekly}
    groups:
      java: {patterns: ["*"]}
  - package-ecosystem: npm
    directory: /tests/integration/clients/node
    schedule: {interval: weekly}
  - package-ecosystem: pip
    directory: /tests/integration/clients/python
    schedule: {interval: weekly}
    groups:
      python: {patterns: ["*"]}
