# Entry points. `make help` lists them. Each works as the first command on a fresh clone.
#   CARGO_TARGET_DIR   where cargo builds, if set
#   SCATTER_CACHE      where the shared RocksDB build is cached (default ~/.cache/scatter)
#   PREBUILT=1         tests use the programs and rustdoc pages in the target directory without building them first

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
MAKEFLAGS += --no-print-directory

# Runs cargo with the cached RocksDB build, which the node needs. The core and the simulator build with plain cargo.
CARGO := scripts/cargo.sh
BUILD := $(if $(PREBUILT),true,$(CARGO) build)
TARGET := $(or $(CARGO_TARGET_DIR),target)

# The last release.
RELEASE := c4fc164c

SEEDS ?= 200
SEED ?=
ARGS ?=
MODEL ?=
REST :=

.PHONY: help deps deps-lint run test unified verify fmt-check fmt shellcheck clippy doc deny fix chart manifests
.PHONY: monitor dashboards settings sim compare processes planted model loom openapi scale churn soak clean browser
.PHONY: conformance bench paper python-test recipes external-test consul-test deps-test
.PHONY: test-all test-quick dist images containers package package-test chirp chirp-test fuzz nightly advisories
.PHONY: build-tests verify-all lint script-test released upgrade-test interface-test interface-list pods book
.PHONY: go-check go-test javascript-check javascript-test pgo build-basic files-test

# The steps of `verify` run in sequence, because each of them uses every core.
.NOTPARALLEL:

SHIPPED := -p scatter-node -p scatter-gateway -p scatter-admin -p scatterctl
# scatter-unify enables the dependency features that the tests use, so `make test` does not recompile dependencies.
PROGRAMS := $(SHIPPED) -p scatter-unify

# `make run` and `make test` share one unoptimised build. OPTIMISE=1 selects the faster programs of `make test-all`.
QUICK := $(if $(filter 1,$(OPTIMISE)),,$(addprefix --config profile.dev., \
    opt-level=0 debug=false incremental=false $(foreach crate,core protocol sim,package.scatter-$(crate).opt-level=0)))

# The packages of `make test`, which leaves the development tools to `make test-all`.
BASIC := --workspace $(addprefix --exclude scatter-,bench churn figure model scale)
# The scatter-e2e tests start the real programs, so those must be built first.
TEST_TARGETS := --bins --tests --examples
TEST := BASIC_PACKAGES="$(BASIC)" BASIC_PROFILE="$(QUICK)" exec scripts/test.sh
WITH_PROGRAMS := SCATTER_PROGRAMS="$(abspath $(TARGET))/debug"

INTERFACE := python3 -B crates/dev/e2e/interface/interface.py

help:
	@awk -F ':.*## ' '/^##@/ {print "\n" substr($$0, 5)} /^[a-z%-]+:.*## / {printf "  %-16s%s\n", $$1, $$2}' Makefile

##@ Everyday

run: deps ## Runs three nodes, a gateway and the admin page; SECURE=1 adds TLS, CONSUL=1 Consul's API, OPTIMISE=1 speed
	@$(CARGO) build $(QUICK) $(PROGRAMS)
	@exec scripts/run.sh

test: build-basic ## Tests every feature in a few minutes; ARGS=name selects tests, and NEXTEST=0 ignores cargo-nextest
	@$(CARGO) test $(QUICK) $(BASIC) --doc --quiet
	@$(WITH_PROGRAMS) $(TEST) basic $(ARGS)

test-all: build-tests ## Runs all Rust tests, including the slow ones; REST=1 leaves out those of `make test`
	@$(CARGO) test --workspace --doc --quiet
	@$(WITH_PROGRAMS) $(TEST) $(if $(filter 1,$(REST)),rest,all) $(ARGS)

test-quick: build-basic ## Runs only the libraries' unit tests and the golden traces
	@$(TEST) quick $(ARGS)

fix: deps-lint ## Formats, and applies clippy's suggestions
	cargo fmt --all
	$(CARGO) clippy --fix --allow-dirty --allow-staged --workspace --all-targets
	cargo fmt --all

verify: fmt-check shellcheck clippy doc deny test-all ## Runs the checks that every change must pass
	@$(MAKE) loom
	@$(MAKE) sim SEEDS=$(SEEDS)
	@echo "verify: everything passed"

sim: deps ## Simulates SEEDS=200 fault schedules, or replays SEED=n with its trace
	@CARGO_PROFILE_DEV_LTO=thin \
	    exec cargo run -q -p scatter-sim -- run $(if $(SEED),--seed $(SEED) --trace,--seeds $(SEEDS)) $(ARGS)

bench: deps ## Measures Scatter against etcd and updates docs/reference/benchmarks.md
	@exec scripts/bench.sh $(ARGS)

##@ Local tools

chirp: deps ## Runs Chirp, the example application, on the `make run` cluster or a new one
	@$(CARGO) build $(QUICK) -p chirp $(PROGRAMS)
	@exec scripts/chirp.sh $(ARGS)

monitor: ## Runs a local Prometheus with the alert rules for the `make run` cluster
	@exec scripts/monitor.sh

deps: ## Installs missing build dependencies
	@scripts/deps.sh

deps-test:
	@scripts/deps.sh test

deps-lint:
	@scripts/deps.sh lint

fmt: deps-lint ## Formats the code
	cargo fmt --all

clean: ## Removes build output but keeps data/
	cargo clean

##@ Artefacts and generated files

dist: deps ## Builds and checks all artefacts of a release in dist/release (as root); ARGS=--debug uses the debug build
	@scripts/artefacts.sh $(ARGS)
	@exec packaging/test-artefacts.sh $(ARGS)

pgo: deps ## Builds a release's programs with profile-guided optimisation; PGO_PROFILE=FILE skips the training
	@exec scripts/pgo.sh $(ARGS)

images: deps ## Builds and checks the images; FROM_SOURCE=1 compiles in a container, ARGS=--debug uses the debug build
	@exec scripts/images.sh $(ARGS)

package: deps ## Writes the Debian package into dist/
	@exec scripts/package.sh $(ARGS)

book: ## Builds the manual in target/book and checks its links; SERVE=1 serves it at the address that alerts link to
	@python3 -B -X utf8 scripts/book.py "$(TARGET)/book"
	@$(if $(filter 1,$(SERVE)),exec python3 -m http.server --bind 127.0.0.1 --directory "$(TARGET)/book" 8900)

settings: deps ## Generates the settings reference and the chart's schema from the sample settings
	WRITE_SETTINGS=1 cargo test -q -p scatter-service --test main settings_reference

manifests: ## Generates k8s/manifests and the values table from the Helm chart
	@exec scripts/chart.sh write

interface-list: deps ## Writes the lists for interface-test from the commit RELEASE
	@programs=$$(scripts/release.sh $(RELEASE)); exec $(INTERFACE) record $(RELEASE) "$$programs"

released: deps
	@scripts/release.sh $(RELEASE)

##@ Protocol checks

planted: deps ## Checks that the simulator catches every planted bug
	@exec cargo run -q --target-dir "$(TARGET)/planted" -p scatter-sim --features planted -- planted $(ARGS)

compare: deps ## Checks that the simulator behaves as at commit BASE (default HEAD)
	@exec python3 -B scripts/compare.py $(or $(BASE),HEAD) $(ARGS)

model: deps ## Model-checks group operations, except with demotions; MODEL=planted checks the planted bugs
	@exec cargo run -q --release -p scatter-model -- $(MODEL) $(ARGS)

loom: deps ## Checks the read gate under every interleaving of threads
	CARGO_PROFILE_RELEASE_LTO=off CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16 RUSTFLAGS="--cfg loom" \
	    cargo test --release --target-dir "$(TARGET)/loom" -p scatter-core --test loom_read_gate $(ARGS)

fuzz: deps ## Fuzzes each parser for ten minutes; ARGS selects parsers
	@exec crates/dev/fuzz/run.sh $(ARGS)

##@ Tests with real processes

build-tests: deps-test
	@$(CARGO) build --workspace $(TEST_TARGETS)

build-basic: deps-test
	@$(CARGO) build $(QUICK) $(BASIC) $(TEST_TARGETS)

processes: build-tests ## Runs only the tests that start real processes: kills, pauses, corruption, full disks
	@$(WITH_PROGRAMS) exec scripts/test.sh processes $(ARGS)

churn: deps ## Kills and replaces real nodes under load for two minutes; ARGS="--duration 1h --median-lifetime 10m"
	@$(BUILD) -p scatter-churn $(PROGRAMS)
	@exec "$(TARGET)/debug/scatter-churn" --out "$(TARGET)/churn" $(ARGS)

# The harness is optimised here, because it shares the CPUs with the cluster.
soak: deps ## Runs the release programs for an hour with faults; checks histories and that resource use levels off
	@$(BUILD) --release $(SHIPPED)
	@$(BUILD) -p scatter-churn -p scatter-unify \
	    $(foreach crate,churn testbed e2e,--config profile.dev.package.scatter-$(crate).opt-level=1)
	@exec "$(TARGET)/debug/scatter-churn" soak --programs "$(TARGET)/release" --out "$(TARGET)/soak" $(ARGS)

upgrade-test: deps ## Upgrades a cluster of the last release under load, with kills, and checks the histories
	@$(BUILD) $(PROGRAMS)
	@released=$$(scripts/release.sh $(RELEASE)); SCATTER_RELEASED=$$released $(WITH_PROGRAMS) \
	    exec $(CARGO) test --workspace --test upgrade -- --test-threads=1 $(ARGS)

external-test: deps ## Tests backups to an S3 server, and imports from etcd and Consul
	@$(BUILD) $(PROGRAMS)
	@tools=$$(scripts/tools.sh weed consul etcd etcdctl zstd jq); \
	    mkdir -p "$(TARGET)/tools"; xargs -d '\n' ln -sf -t "$(TARGET)/tools" <<<"$$tools"
	@PATH="$(abspath $(TARGET))/tools:$$PATH" $(WITH_PROGRAMS) \
	    exec $(CARGO) test --workspace --test external -- --test-threads=1 $(ARGS)

consul-test: deps ## Tests docs/how-to/consul.md with the real programs, and compares with Consul; ARGS goes to pytest
	@$(BUILD) $(PROGRAMS)
	@$(WITH_PROGRAMS) exec crates/consul/acceptance/run.sh $(ARGS)

browser: PAGES = admin gateway
browser: deps ## Tests the web pages in Chromium and saves screenshots; PAGES=gateway selects one, ARGS goes to pytest
	@$(BUILD) $(PROGRAMS)
	@for page in $(PAGES); do $(WITH_PROGRAMS) scripts/browser.sh crates/$$page/browser $(ARGS) || exit; done

python-test: deps ## Tests the Python clients and their guides, with lost replies and killed nodes; ARGS goes to pytest
	@$(BUILD) $(PROGRAMS)
	@python=$$(scripts/python.sh python/tests/requirements.txt); \
	    $(WITH_PROGRAMS) exec "$$python/python" -B -m pytest -q -p no:cacheprovider python/tests $(ARGS)

go-test: deps ## Installs the Go client outside the checkout, and runs the examples of its guide; ARGS goes to pytest
	@$(BUILD) $(PROGRAMS)
	@python=$$(scripts/python.sh python/tests/requirements.txt); \
	    $(WITH_PROGRAMS) exec "$$python/python" -B -m pytest -q -p no:cacheprovider go/tests $(ARGS)

javascript-test: deps ## Installs the JavaScript client outside the checkout, and runs its guide in Node.js and Chromium
	@$(BUILD) $(PROGRAMS)
	@node=$$(scripts/tools.sh node); npm=$$(scripts/tools.sh npm); chromium=$$(scripts/tools.sh chromium); \
	    NPM=$$npm CHROMIUM=$$chromium $(WITH_PROGRAMS) \
	    exec "$$node" --test-reporter=spec javascript/test/cluster/main.js

conformance: deps ## Tests the Python, Go and JavaScript clients through a fault proxy; ARGS="-k go" selects one
	@$(BUILD) $(PROGRAMS)
	@python=$$(scripts/python.sh python/tests/requirements.txt); \
	    $(WITH_PROGRAMS) exec "$$python/python" -B -m pytest -q -p no:cacheprovider conformance $(ARGS)

recipes: deps ## Tests the recipes of docs/how-to/coordination.md and spot-instances.md; ARGS goes to pytest
	@$(BUILD) $(PROGRAMS)
	@tools=$$(scripts/tools.sh nginx curl jq); NGINX=$$(head -n 1 <<<"$$tools") $(WITH_PROGRAMS) \
	    exec scripts/browser.sh recipes/tests $(ARGS)

chirp-test: deps ## Tests Chirp in Chromium while nodes are killed and groups split; ARGS goes to pytest
	@$(BUILD) -p chirp -p scatter-bench $(PROGRAMS)
	@scripts/tools.sh curl jq >/dev/null
	@$(WITH_PROGRAMS) exec scripts/browser.sh examples/chirp/tests $(ARGS)

files-test: deps ## Tests examples/files with kills, partitions, splits and merges; ARGS="-s --seconds=600" runs longer
	@$(BUILD) $(PROGRAMS)
	@scripts/tools.sh curl >/dev/null
	@python=$$(scripts/python.sh python/tests/requirements.txt); \
	    $(WITH_PROGRAMS) exec "$$python/python" -B -m pytest -q -p no:cacheprovider examples/files/tests $(ARGS)

openapi: deps ## Tests a Python client generated from /openapi.json, and the examples of docs/how-to/clients.md
	@$(BUILD) $(PROGRAMS) --bins --example transfer
	@python=$$(scripts/python.sh crates/api/clients/requirements.txt); \
	    exec "$$python/python" -B crates/api/clients/python.py "$(TARGET)/debug/scatterctl"

dashboards: deps ## Tests dashboards and alerts with a cluster under load and a Prometheus; ARGS goes to pytest
	@$(BUILD) $(PROGRAMS)
	@$(WITH_PROGRAMS) exec scripts/chart.sh dashboards $(ARGS)

##@ Deployment tests

chart: ## Tests the Helm chart and the manifests with the real Helm 3 and 4; ARGS goes to pytest
	@$(WITH_PROGRAMS) exec scripts/chart.sh test $(ARGS)

containers: deps ## Runs docker/compose.yaml under load, with faults, and checks the histories
	@$(BUILD) -p scatter-churn $(PROGRAMS)
	@exec scripts/containers.sh $(or $(ARGS),--debug)

pods: deps ## Tests the chart and the manifests on a single-host Kubernetes (as root); ARGS goes to scripts/pods.sh
	@scripts/rocksdb.sh >/dev/null # Images need the static library.
	@$(BUILD) -p scatter-churn $(PROGRAMS)
	@exec scripts/pods.sh $(ARGS)

package-test: deps ## Installs, upgrades and removes the Debian package in three systemd containers
	@exec packaging/test.sh --debug $(ARGS)

##@ Other checks

verify-all: ## Runs every step of CI, including chart, images, containers, package and Kubernetes (as root)
	@exec bash .ci/run --all

nightly: SEEDS = 10000
nightly: PARTS = advisories sim model fuzz
nightly: ## Runs the long checks, even after one fails: advisories, SEEDS=10000, the model and fuzzing; PARTS selects
	@$(MAKE) --keep-going $(PARTS) SEEDS=$(SEEDS)
	@echo "nightly: passed: $(PARTS)"

advisories: ## Checks the dependencies against the RustSec database, which it downloads
	@deny=$$(scripts/tools.sh cargo-deny); exec "$$deny" --locked check advisories $(ARGS)

interface-test: deps ## Checks that the public interface is compatible with the last release
	@$(BUILD) $(PROGRAMS)
	@exec $(INTERFACE) check $(RELEASE) "$(TARGET)/debug"

lint: ## Lints Python, JavaScript, YAML and the workflow, and checks types
	@exec scripts/lint.sh

go-check: ## Lints the Go code, and runs its unit tests with the race detector; ARGS goes to go test
	@exec scripts/go.sh $(ARGS)

javascript-check: ## Lints, type-checks and unit-tests the JavaScript client; ARGS=--write formats and generates types/
	@exec javascript/check.sh $(ARGS)

script-test: deps ## Tests the CI runner, the build scripts and the Compose file; ARGS goes to pytest
	@python=$$(scripts/python.sh k8s/tests/requirements.txt); \
	    exec "$$python/python" -B -m pytest -q -p no:cacheprovider scripts/tests $(ARGS)

unified: build-tests ## Checks that `make run`, `make test` and `make test-all` share their third-party crates
	@if { $(CARGO) build $(BASIC) $(TEST_TARGETS); $(CARGO) build $(PROGRAMS); } 2>&1 \
	    | grep Compiling | grep -v scatter-unify; then \
	    echo "unified: the above were compiled twice; crates/dev/unify/Cargo.toml lacks a feature"; exit 1; \
	fi

fmt-check: deps-lint
	cargo fmt --all --check

shellcheck: deps-lint
	git ls-files '*.sh' .ci/run | xargs shellcheck

clippy: deps-lint
	$(CARGO) clippy --workspace --all-targets -- -D warnings
	$(CARGO) clippy --workspace --test upgrade --test external --bins --features scatter-fuzz/fuzz -- -D warnings
	$(CARGO) clippy -p scatter-sim -p scatter-core -p scatter-protocol --all-targets \
	    --features scatter-sim/planted -- -D warnings

doc: deps
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --workspace --no-deps

deny:
	@if deny=$$(scripts/tools.sh cargo-deny); then \
	    "$$deny" --locked --log-level error check bans licenses sources; \
	else \
	    echo "deny: cargo-deny is not installed; licences and sources of dependencies were not checked"; \
	    test -z "$${SCATTER_RUN_ALL:-}"; \
	fi

##@ Benchmarks (see docs/reference/benchmarks.md)

bench-%: deps ## Runs one benchmark, such as bench-backup; each section of benchmarks.md names its target
	@exec scripts/bench.sh $* $(ARGS)

scale: deps ## Models a ring of 100,000 groups; updates benchmarks.md
	@$(BUILD) -p scatter-scale -p scatter-unify
	@exec "$(TARGET)/debug/scatter-scale" --write $(ARGS)

paper: deps ## Reproduces the experiments of the Scatter paper (as root); updates docs/reference/evaluation.md
	@exec scripts/paper.sh $(ARGS)
