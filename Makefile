# Each target is one line that calls a script or cargo; .ci/scripts/environment.sh installs the
# compilers. `make check` never modifies files; `make fix` does.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

ENVIRONMENT := source .ci/scripts/environment.sh

# Always build the whole workspace: selecting packages changes the features, so all dependencies
# would be built twice.
TEST := cargo test --workspace --no-fail-fast

.PHONY: help
help:
	@sed -nE 's/^##@ (.*)/\n\1/p; s/^([a-z0-9-]+):[^#]*## /  \1\t/p' $(MAKEFILE_LIST) | expand -t 20

##@ Run

.PHONY: run
run: ## build and start one member on port 2379, and print commands to try
	@.ci/scripts/run.sh 1

.PHONY: run-cluster
run-cluster: ## start three members on ports 2379, 2389 and 2399
	@.ci/scripts/run.sh 3

.PHONY: run-kubernetes
run-kubernetes: ## start a local Kubernetes with the operator and three members, and print commands to try
	@.ci/scripts/run-kubernetes.sh up

.PHONY: clean-kubernetes
clean-kubernetes: ## remove that Kubernetes cluster and its data
	@.ci/scripts/run-kubernetes.sh down

.PHONY: operator
operator: ## run the operator on this machine, against the current kubeconfig
	@$(ENVIRONMENT); cargo run --package metastore-operator -- --log-format text --listen 127.0.0.1:8080 $(ARGUMENTS)

##@ Build

.PHONY: build
build: ## build metastore, metastorectl, metastoreutl and metastore-history into target/release, optimised
	@$(ENVIRONMENT); cargo build --release --package metastore-server --package metastorectl --package metastoreutl --package metastore-history

.PHONY: images
images: ## build an image archive for kind, minikube, k3s and containerd; needs neither Docker nor a registry
	@.ci/scripts/images.sh

.PHONY: dist
dist: ## build the release artifacts into target/dist: tarball, Debian packages, images
	@.ci/scripts/dist.sh

.PHONY: docs
docs: ## build the documentation as a site with search, into target/book
	@$(ENVIRONMENT); .ci/scripts/docs.sh

##@ Develop

.PHONY: check
check: ## check formatting, lints, types, licences and dependencies; changes nothing
	@export PINNED_RUST=1; $(ENVIRONMENT); .ci/scripts/check.sh

.PHONY: audit
audit: ## look the dependencies up in the database of security advisories; needs the internet
	@export PINNED_RUST=1; $(ENVIRONMENT); "$$(.ci/scripts/tool.sh cargo-deny)" --log-level error check advisories

.PHONY: fix
fix: ## format, apply clippy's suggestions, and regenerate the generated files
	@export PINNED_RUST=1; $(ENVIRONMENT); .ci/scripts/fix.sh

.PHONY: format-fixtures
format-fixtures: ## add a set of on-disk compatibility fixtures, after a deliberate format change
	@$(ENVIRONMENT); METASTORE_ADD_FIXTURES=1 cargo test --workspace --test integration -- --ignored formats::write

##@ Test (see tests/README.md)

.PHONY: test
test: ## run the quick tests that need no other servers or languages; SEED=N overrides the random seeds
	@$(ENVIRONMENT); (source tests/tools/common.sh; ensure_packages curl=curl mount=mount); $(TEST) --tests

# The object store and upgrade tests, and that of all dial graphs, are only compiled. `make e2e`
# runs them, as the suites `object-stores`, `upgrade` and `dial-graphs`.
.PHONY: test-all
test-all: test ## also run the doctests, the slow tests, and those that need etcd, clients in other languages, a browser or Helm; SKIP="NAME…" leaves tests out
	@$(ENVIRONMENT); tests/tools/install-all.sh >/dev/null; $(TEST) --doc; $(TEST) --tests -- --ignored --skip upgrade:: --skip explore --skip every_dial_graph --skip take_screenshots $(addprefix --skip ,$(SKIP)); $(TEST) --test object_stores

.PHONY: soak
soak: ## run all tests repeatedly, with a fresh seed in each round: ROUNDS=20
	@for round in $$(seq $${ROUNDS:-20}); do export SEED=$$RANDOM$$RANDOM; echo "round $$round: SEED=$$SEED"; $(MAKE) test-all; done

.PHONY: simulate
simulate: ## simulate clusters with fresh seeds: DURATION=10m or SEEDS=2000; SEED=N replays one; PROFILE=dev builds faster
	@$(ENVIRONMENT); cargo test --workspace --profile $(or $(PROFILE),release) --test simulation -- --ignored --nocapture explore

.PHONY: planted-bugs
planted-bugs: ## plant bugs one at a time, and count the seeds until the simulation finds each: BUGS="forget-the-vote"
	@$(ENVIRONMENT); tests/simulation/planted-bugs/run.sh

.PHONY: fuzz
fuzz: ## run coverage-guided fuzzing, ten minutes for each of seven targets: TARGETS="options log"
	@tests/fuzz/run.sh $(TARGETS)

.PHONY: conformance
conformance: ## run the etcd and kube-apiserver test suites against the release build, or SERVER=binary; SUITES=e2e TESTS=Lease
	@tests/conformance/run.sh

.PHONY: e2e
e2e: ## run an end-to-end suite: SUITE=operator; without SUITE, list the suites
	@tests/e2e/run.sh "$(SUITE)" $(ARGUMENTS)

.PHONY: qualify
qualify: ## run all release checks on the files of `make dist`, and record the results: PARTS="conformance seeds"
	@.ci/scripts/qualify.sh

.PHONY: bench
bench: ## benchmark against etcd: SUITE=clientv3 (default), cacher, overload, capacity, degraded, degraded-control-plane, archiver, fleet or large-store; ARGUMENTS="--nodes 2000"
	@tests/bench/run.sh $(or $(SUITE),clientv3) $(ARGUMENTS)
