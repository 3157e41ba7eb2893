# Each target is one line that calls a script or cargo; .ci/scripts/environment.sh finds Rust and RocksDB.
# `make check` never modifies files; `make fix` does.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

ENVIRONMENT := source .ci/scripts/environment.sh

# Always build the whole workspace: selecting packages changes the features, so all dependencies would be built twice.
BUILD_TESTS := cargo build --workspace --bins --tests
TEST := cargo test --workspace --no-fail-fast

.PHONY: help
help: ## list the targets
	@grep -hE '^[a-z0-9-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:[^#]*## /\t/' | expand -t 16

.PHONY: build
build: ## build metastore, metastorectl, metastoreutl and metastore-history into target/release, fully optimised
	@$(ENVIRONMENT) release; cargo build --release --package metastore-server --package metastorectl --package metastoreutl --package metastore-history

.PHONY: dist
dist: ## build the release artifacts into target/dist: tarball, Debian packages, images
	@.ci/scripts/dist.sh

.PHONY: images
images: ## build an image archive for kind, minikube, k3s and containerd; needs neither Docker nor a registry
	@.ci/scripts/images.sh

.PHONY: run
run: ## build and start one member on port 2379, and print commands to try
	@.ci/scripts/run.sh 1

.PHONY: run-cluster
run-cluster: ## start three members on ports 2379, 2389 and 2399
	@.ci/scripts/run.sh 3

.PHONY: test
test: ## run the tests that need no external tools; SEED=N overrides the random seeds
	@$(ENVIRONMENT); $(TEST)

# The object store and upgrade tests are only compiled: `make e2e-object-stores` and `make e2e-upgrade` run them.
.PHONY: test-all
test-all: test ## also run the tests that need etcd, clients in other languages, a browser or Helm
	@$(ENVIRONMENT); tests/tools/install-all.sh >/dev/null; $(TEST) --test integration --test charts -- --ignored --skip upgrade::; $(TEST) --test object_stores

.PHONY: check
check: ## check formatting, Rust and shell lints, licences and dependencies; changes nothing
	@$(ENVIRONMENT); .ci/scripts/check.sh

.PHONY: fix
fix: ## format, apply clippy's suggestions, and regenerate the generated files
	@$(ENVIRONMENT); .ci/scripts/fix.sh

.PHONY: docs
docs: ## build the documentation as a site with search, into target/book
	@$(ENVIRONMENT); .ci/scripts/docs.sh

.PHONY: format-fixtures
format-fixtures: ## regenerate the on-disk compatibility fixtures; only after a deliberate format change
	@$(ENVIRONMENT); METASTORE_UPDATE_FIXTURES=1 cargo test --workspace --test integration -- --ignored formats::write

.PHONY: soak
soak: ## run all tests repeatedly, with a fresh seed in each round: ROUNDS=20
	@for round in $$(seq $${ROUNDS:-20}); do export SEED=$$RANDOM$$RANDOM; echo "round $$round: SEED=$$SEED"; $(MAKE) test-all; done

.PHONY: simulate
simulate: ## simulate clusters with fresh seeds: DURATION=10m or SEEDS=2000; SEED=N replays one; PROFILE=dev builds faster
	@$(ENVIRONMENT) $(or $(PROFILE),release); cargo test --workspace --profile $(or $(PROFILE),release) --test simulation -- --ignored --nocapture

.PHONY: planted-bugs
planted-bugs: ## plant bugs one at a time, and count the seeds until the simulation finds each: BUGS="forget-the-vote"
	@$(ENVIRONMENT); tests/simulation/planted-bugs/run.sh

.PHONY: fuzz
fuzz: ## run coverage-guided fuzzing, ten minutes for each of seven targets: TARGETS="options log"
	@tests/fuzz/run.sh $(TARGETS)

.PHONY: conformance
conformance: ## run the etcd and kube-apiserver test suites against the release build, or SERVER=binary; SUITES=e2e TESTS=Lease
	@tests/conformance/run.sh

.PHONY: bench
bench: ## benchmark MetaStore against etcd; takes about an hour
	@tests/bench/run.sh $(ARGUMENTS)

.PHONY: bench-clientv3
bench-clientv3: ## compare with etcd through its Go client; ARGUMENTS="--nodes 20000" runs the load of a large Kubernetes cluster
	@tests/bench/clientv3.sh $(ARGUMENTS)

.PHONY: bench-cacher
bench-cacher: ## compare the latency of gets, lists and conflicting updates through the watch cache of Kubernetes 1.38
	@tests/bench/cacher.sh $(ARGUMENTS)

.PHONY: bench-degraded
bench-degraded: ## compare etcd and MetaStore with high latency, slow links and slow disks; takes five minutes
	@tests/bench/degraded.sh

.PHONY: operator
operator: ## run the operator on this machine, against the current kubeconfig
	@$(ENVIRONMENT); cargo run --package metastore-operator -- --log-format text --listen 127.0.0.1:8080 $(ARGUMENTS)

.PHONY: kubernetes-tools
kubernetes-tools: ## build kube-apiserver and its controllers once, for the operator tests
	@tests/tools/install-kubernetes.sh

.PHONY: e2e-control-plane
e2e-control-plane: kubernetes-tools ## run a Kubernetes control plane on one and on three members, while killing members
	@$(ENVIRONMENT); cargo build --workspace --bins --tests; tests/e2e/control-plane/run.sh 1; tests/e2e/control-plane/run.sh 3

.PHONY: e2e-live-migration
e2e-live-migration: kubernetes-tools ## migrate a running Kubernetes control plane from etcd to MetaStore
	@$(ENVIRONMENT); cargo build --workspace --bins --tests; tests/e2e/control-plane/run.sh live-migration

.PHONY: e2e-undo
e2e-undo: kubernetes-tools ## find and undo incidents under a Kubernetes control plane; also with an S3 archive, and with etcd
	@$(ENVIRONMENT); $(BUILD_TESTS); tests/e2e/undo/run.sh

.PHONY: e2e-upgrade
e2e-upgrade: ## test a rolling upgrade and downgrade under load, from a git revision or a binary: OLD=HEAD
	@tests/e2e/upgrade/run.sh $(or $(OLD),HEAD)

.PHONY: e2e-arm64
e2e-arm64: ## cross-compile for arm64, and test it under QEMU with data and members from x86-64
	@$(ENVIRONMENT); $(BUILD_TESTS); tests/e2e/arm64/run.sh

.PHONY: e2e-packages
e2e-packages: ## test the artifacts of `make dist` with systemd and kubeadm, using the user guide's commands; needs root
	@tests/e2e/packages/run.sh

.PHONY: e2e-endurance
e2e-endurance: ## run three members from `make dist` under load and random faults; needs root; DURATION=90m SEED=N SERVER=binary
	@tests/e2e/endurance/run.sh

.PHONY: e2e-object-stores
e2e-object-stores: ## test backups against S3 and Azure emulators
	@tests/tools/install-stores.sh >/dev/null; $(ENVIRONMENT); $(BUILD_TESTS); cargo test --workspace --test object_stores -- --ignored

.PHONY: e2e-nodes
e2e-nodes: kubernetes-tools ## test the operator on a real Kubernetes, with nodes that run containers; needs root; PROFILE=release tests release builds
	@$(ENVIRONMENT) $(PROFILE); $(if $(filter release,$(PROFILE)),cargo build --release --workspace --bins; export BIN_DIR=$${CARGO_TARGET_DIR:-target}/release,$(BUILD_TESTS)); tests/e2e/operator/run.sh

.PHONY: e2e-kind
e2e-kind: images ## test the operator on kind: a cluster loses its leader and keeps its data; needs Docker
	@tests/e2e/kind/run.sh
