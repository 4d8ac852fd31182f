# The commands of this project; README.md explains the first two.
#
#   make run    build, start an agent and run an example job
#   make run-elasticsearch   build an image, start an agent, run examples/elasticsearch and print its health (as root)
#   make test   install what the tests need, build, and run the tests that every change must pass
#   make test-all   those, and the slow ones: all seeds and mutants, power loss, packages, Elasticsearch, third-party clients
#   make simulate SEEDS=N [SEED=k] [MUTANT=name]   simulate a cluster in virtual time with fault injection; SEED alone replays a run.
#               MUTANT injects a known bug: exits 0 if it is detected, non-zero if not. Names: make simulate-mutants
#   make power-cut [CUTS=20] [SEED=k]  power off a server's virtual machine during writes, and check that no acknowledged write is lost
#   make golden   record this release's format fixtures for compatibility tests; run after adding a command, message or field, and before
#               each release: appends to each crate's tests/golden, never replaces
#   make hostile [SECONDS=600]   run a malicious peer against the RPC and gossip ports; memory may grow by at most 5 MB
#   make bench  run the benchmarks, print the table and write target/bench.json
#   make bench-c1m  place 1,000 jobs of 1,000 tasks on 5,000 simulated nodes (NODES=, JOBS=, COUNT=, LIMIT= seconds)
#   make completions man   write shell completions and manual pages (build does, too)
#   make deb    build the Debian package, into target/packages
#   make rpm    build the RPM package, into target/packages
#   make lint   format, clippy, shellcheck, eslint, tsc, licences and duplicate versions

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help
CARGO ?= cargo
PROFILE := --release
TARGET := $(or $(CARGO_TARGET_DIR),target)
export CARGO_TERM_COLOR ?= auto

.PHONY: help build completions man run run-elasticsearch test test-all simulate simulate-mutants power-cut golden kept hostile bench bench-c1m deb rpm lint fmt deps

help:
	@sed -n 's/^#   //p' Makefile

build: completions man

completions man: binaries
	@packaging/make-docs $@ "$(TARGET)/release"

.PHONY: binaries
binaries:
	$(CARGO) build $(PROFILE) --locked --workspace --bins

run: build
	@packaging/run-example "$(TARGET)/release"

run-elasticsearch: build
	@packaging/install-deps elasticsearch
	@packaging/run-elasticsearch "$(TARGET)/release"

test:
	@packaging/install-deps quick
	@packaging/run-tests

test-all: deps
	@packaging/install-clients "$(TARGET)/tools"
	@packaging/install-elasticsearch --download
	@NOMADD_PREVIOUS_RELEASE="$$(packaging/build-previous-release "$(TARGET)/previous-release")" \
	  PATH="$(abspath $(TARGET))/tools/bin:$$PATH" packaging/run-tests --all

simulate:
	@$(CARGO) test $(PROFILE) --locked --quiet -p nomadd-tests --test simulate -- \
	  $(if $(SEEDS),--seeds $(SEEDS)) $(if $(SEED),--seed $(SEED)) $(if $(MUTANT),--mutant $(MUTANT)) $(if $(SEEDS)$(SEED)$(MUTANT),,--help)

simulate-mutants:
	@$(CARGO) test $(PROFILE) --locked --quiet -p nomadd-tests --test simulate -- --mutants

power-cut: deps binaries
	@POWER_CUTS=$(or $(CUTS),20) $(if $(SEED),SEED=$(SEED)) $(CARGO) test $(PROFILE) --locked --quiet -p nomadd-tests --test power -- --nocapture

# `kept` is the former name of `golden`.
golden kept:
	NOMADD_UPDATE_GOLDEN=1 $(CARGO) test $(PROFILE) --locked --quiet -p nomadd-state -p nomadd-raft -p nomadd-rpc -p nomadd-gossip \
	  -p nomadd-client -p nomadd-executor every_release
	@git status --short -- '*/tests/golden/*'

hostile:
	HOSTILE_SECONDS=$(or $(SECONDS),600) $(CARGO) test $(PROFILE) --locked -p nomadd-rpc --test hostile -- --nocapture
	HOSTILE_SECONDS=$(or $(SECONDS),600) $(CARGO) test $(PROFILE) --locked -p nomadd-gossip --test flood -- --nocapture

bench: build
	@packaging/run-benches

bench-c1m: binaries
	$(CARGO) bench --locked --workspace --bench c1m

# A development build works without Node.js; packages and benchmarks must include the web UI.
deb rpm bench: export NOMADD_REQUIRE_UI := 1
# Smaller binaries, at the cost of build time.
deb rpm bench bench-c1m: export CARGO_PROFILE_RELEASE_CODEGEN_UNITS := 1
# Identical code folding, if the Rust toolchain ships lld, which supports it.
ifneq ($(wildcard $(shell rustc --print sysroot 2>/dev/null)/lib/rustlib/x86_64-unknown-linux-gnu/bin/gcc-ld),)
deb rpm bench bench-c1m: export CARGO_BUILD_RUSTFLAGS := -C link-arg=-Wl,--icf=all
endif

.PHONY: package-deps
package-deps:
	@packaging/install-deps packages

deb rpm: package-deps binaries
	@packaging/make-packages $@ "$(TARGET)/release" "$(TARGET)/packages"

lint:
	@packaging/install-deps lint
	$(CARGO) fmt --all --check
	shellcheck .ci/run $$(grep -ls '^#!/usr/bin/env bash' packaging/* daemon/ui/run)
	$(CARGO) clippy --profile ci --locked --workspace --all-targets -- -D warnings
	daemon/ui/run lint
	$(CARGO) deny --locked --log-level error check bans licenses sources

fmt:
	$(CARGO) fmt --all

deps:
	@packaging/install-deps
