# One command for each chore. `make help` lists them. Anything longer than a few commands belongs in a script.

SHELL := /bin/bash
.DEFAULT_GOAL := help
# Cargo uses all CPUs by itself, and two set-ups cannot share apt.
.NOTPARALLEL:

# Tests and the demo are built by tools/build/cargo, which links the RocksDB that the set-up has provided. Programs for other machines contain
# their own RocksDB.
CARGO := tools/build/cargo
RELEASE_CARGO := tools/build/with-ccache cargo
unexport ROCKSDB_LIB_DIR

TARGET := $(or $(CARGO_TARGET_DIR),target)
TOOLS := $(abspath $(TARGET))/tools
PYTHON := $(TOOLS)/python/bin/python3
COMMIT := $(shell git rev-parse HEAD 2>/dev/null || echo none)
COMMA := ,

# The demo and the tests share one build. With other packages selected, the dependencies get other features, and are compiled again.
PROFILE := --profile demo
WORKSPACE := --workspace
BUILT := $(TARGET)/demo
# With the examples, because cargo then takes features as it does for tests: programs alone would all be compiled twice.
PROGRAMS = $(CARGO) build $(WORKSPACE) --lib --bins --examples $(PROFILE)
# Most tests with real processes wait, so each CPU gets two slots; .config/nextest.toml gives the others more room.
TEST = NEXTEST_TEST_THREADS=$(or $(NEXTEST_TEST_THREADS),$(shell echo $$((2 * $$(nproc))))) tools/testing/test demo $(WORKSPACE)

# `make test-slow` runs these.
SLOW_TESTS := interrupted::

# The PKCS #11 module is built alone. Beside the programs it would get tokio's feature `signal`, which opens descriptors that a forked
# child cannot replace.
MODULE = build --locked -p claviger-pkcs11-module

# The last release, 0.5.0.
OLD_COMMIT := c98cae2d
OLD_BUILD := $(abspath $(TARGET))/release-$(OLD_COMMIT)

$(OLD_BUILD)/clavigerd: tools/testing/build-old-release | setup-demo
	tools/testing/build-old-release $(OLD_COMMIT) $(TARGET)

# Installs what one job needs. .ci/setup lists the jobs.
setup-%:
	@.ci/setup $*

##@ Start here

.PHONY: demo
## KEEP=1 leaves the cluster running
demo: setup-demo ## Start three nodes, use keys, and kill the leader
	$(CARGO) build $(WORKSPACE) --bin clavigerd --bin claviger --bin claviger-demo --example encrypt $(PROFILE)
	$(BUILT)/claviger-demo

.PHONY: test
## ONLY=part of a test's name
test: setup-test ## Run the Rust tests
	$(PROGRAMS) --tests
	$(if $(ONLY),,$(CARGO) test $(WORKSPACE) $(PROFILE) --doc)
	$(TEST) --tests -- $(ONLY) --skip $(SLOW_TESTS)

.PHONY: drill-custody
drill-custody: setup-drill-custody ## Rehearse everything that custodians do
	$(PROGRAMS)
	$(BUILT)/claviger-drill custody

.PHONY: drill-region
drill-region: setup-drill-region ## Rehearse a cut link, a takeover and the return
	$(PROGRAMS)
	$(BUILT)/claviger-drill region

.PHONY: help
help: ## Show this list
	@tools/build/make-help

##@ Develop

.PHONY: build
build: setup-demo ## Build the programs and the tests
	$(CARGO) build $(WORKSPACE) --all-targets $(PROFILE)

.PHONY: lint
lint: setup-demo ## Check the formatting, and run clippy
	cargo fmt --all --check
	$(CARGO) clippy $(WORKSPACE) --all-targets $(PROFILE) -- -D warnings

.PHONY: generate
generate: setup-generate ## Write the reference pages, the stubs and the copies of the version
	$(PYTHON) tools/build/copy-version
	cp deploy/prometheus/claviger.rules.yml deploy/grafana/claviger.json deploy/helm/claviger/files/
	CLAVIGER_GENERATE=1 $(CARGO) test $(WORKSPACE) $(PROFILE) --test api_reference
	CLAVIGER_GENERATE=1 $(CARGO) test $(WORKSPACE) $(PROFILE) --bin claviger command_reference
	cd client/go && go generate ./...
	client/python/generate.sh
	$(PYTHON) client/typescript/generate.py

.PHONY: doc
doc: setup-demo ## Build the crates' documentation in target/doc
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --workspace --no-deps $(PROFILE)

.PHONY: book
book: setup-book ## Build the manual as a searchable website in target/book, and check its links
	$(PYTHON) tools/book/build.py $(TARGET)

.PHONY: deny
deny: setup-deny ## Check the dependencies' licences, bans and sources
	$(CARGO) deny --all-features check bans licenses sources

.PHONY: check-libraries
check-libraries: setup-check-libraries ## Lint and unit-test the Go, Python, Java and TypeScript code
	tests/libraries/with-tools tests/libraries/check

# Those that .ci/setup has installed, or else from the path.
HELM = $(or $(wildcard $(TOOLS)/helm/bin/helm),helm)
PROMTOOL = $(or $(wildcard $(TOOLS)/promtool),promtool)
SCRIPTS = $(shell git grep -l '^.!/usr/bin/env bash' -- ':!*.sh' ':!*.md') deploy/*.sh deploy/package/{*.sh,postinst,prerm,postrm} docs/*.sh tests/{deploy-check,package}/*.sh client/*/generate.sh

.PHONY: deploy-check
deploy-check: setup-deploy-check ## Check alert rules, dashboard, compose file, chart and shell scripts
	$(PROMTOOL) check rules deploy/prometheus/claviger.rules.yml
	$(PROMTOOL) test rules tests/deploy-check/*.test.yml
	$(PYTHON) tests/deploy-check/check.py $(PROMTOOL)
	$(PYTHON) tools/build/copy-version --check
	$(HELM) lint --strict deploy/helm/claviger --values tests/deploy/all-values.yaml
	shellcheck $(SCRIPTS)
	tests/deploy-check/rolling-restart.test.sh

.PHONY: ci
ci: setup-ci ## Run every check that a commit must pass
	@.ci/steps

.PHONY: setup
setup: ## Install the tools of most targets now; each target installs its own anyway
	@.ci/setup

.PHONY: clean
clean: ## Remove what was built
	cargo clean

##@ More tests (ONLY=part of a test's name)

# These tests are marked #[ignore], because their programs are large.
.PHONY: test-external
test-external: setup-external ## With a browser, an S3 server, rsyslog and other large programs
	$(PROGRAMS) --tests
	$(TEST) --test e2e --test cli --bin claviger -- --ignored --skip upgrade:: $(ONLY)

.PHONY: test-protocols
test-protocols: setup-protocols ## With unmodified clients of KMIP, Transit, AWS, Google and Kubernetes
	$(PROGRAMS)
	$(if $(ONLY),tools/testing/pytest protocols -k "$(ONLY)",tools/testing/test-protocols)

.PHONY: test-products
test-products: setup-products ## With OpenTofu, Ansible, Ceph, Spring, MongoDB and more; installs 3.5 GB
	tests/products/setup "$(TOOLS)/products"
	$(PROGRAMS)
	$(CARGO) $(MODULE) $(PROFILE)
	tools/testing/pytest products -k "$(ONLY)"

.PHONY: test-libraries
test-libraries: setup-libraries ## The five client libraries against three nodes
	tests/libraries/setup-examples "$(TOOLS)/libraries/examples"
	$(PROGRAMS)
	tools/testing/pytest libraries -k "$(ONLY)"

.PHONY: test-deploy
test-deploy: setup-deploy ## The Helm chart without pods, and nodes that a TPM or another KMS opens (root)
	tests/deploy/setup "$(TOOLS)/deploy"
	$(PROGRAMS)
	tools/testing/pytest deploy -k "$(ONLY)"

.PHONY: test-kubernetes
## FROM and OLD=folders of release programs; KEEP=1 leaves the virtual machine running
test-kubernetes: setup-kubernetes $(if $(FROM),,release) $(if $(OLD),,$(OLD_BUILD)/clavigerd) ## The Helm chart on a real kubelet, in a virtual machine (root)
	tests/deploy/setup "$(TOOLS)/deploy"
	tests/kubernetes/setup "$(TOOLS)"
	CLAVIGER_TEST_PROGRAMS="$(abspath $(or $(FROM),$(RELEASE_FOLDER)))" $(OLD_PROGRAMS) tools/testing/pytest kubernetes -k "$(ONLY)"

.PHONY: test-hosts
## FROM=folder of built programs
test-hosts: setup-hosts setup-libraries $(OLD_BUILD)/clavigerd ## The package under systemd, its upgrade, the image and the compose file (root)
	tests/hosts/setup "$(TOOLS)/hosts"
	tests/libraries/java/build
	$(if $(FROM),,$(PROGRAMS))
	CLAVIGER_TEST_PROGRAMS="$(abspath $(or $(FROM),$(BUILT)))" $(OLD_PROGRAMS) tools/testing/pytest hosts -k "$(ONLY)"

.PHONY: test-years
## FROM=folder of built programs
test-years: setup-hosts setup-demo ## Age a cluster by twelve years, and count the commands that people type (root)
	tests/hosts/setup "$(TOOLS)/hosts"
	$(if $(FROM),,$(PROGRAMS))
	CLAVIGER_TEST_PROGRAMS="$(abspath $(or $(FROM),$(BUILT)))" tools/testing/pytest years -k "$(ONLY)"

SOAK_MINUTES = $(or $(MINUTES),120)

.PHONY: test-soak
## FROM=folder of built programs; MINUTES=120
test-soak: setup-hosts $(if $(FROM),,release) ## Check that memory and disk use level off under two hours of load (root)
	tests/hosts/setup "$(TOOLS)/hosts"
	CLAVIGER_TEST_PROGRAMS="$(abspath $(or $(FROM),$(RELEASE_FOLDER)))" CLAVIGER_TEST_SECONDS_MAX=$$((60 * $(SOAK_MINUTES) + 1200)) \
		CLAVIGER_TEST_SOAK_MINUTES=$(SOAK_MINUTES) CLAVIGER_TEST_SOAK_SAMPLES="$(abspath $(TARGET))/soak.csv" tools/testing/pytest soak

##@ Simulator and fuzzer

# The simulator has planted bugs compiled in, so it lies in a folder of its own. SIM_PROFILE=--release, or nothing for a
# debug build: the traces are the same.
SIM_PROFILE ?= --profile sim
SIM_TARGET := $(TARGET)/planted
SIM_BUILD := -p claviger-sim --features mutants --target-dir $(SIM_TARGET)
SIM = $(SIM_TARGET)/$(or $(lastword $(subst --release,release,$(subst --profile ,,$(SIM_PROFILE)))),debug)/sim
SIM_OPTIONS = $(if $(WITHOUT),--without $(WITHOUT)) $(if $(UNTIL),--until $(UNTIL)) $(if $(MUTANT),--mutant $(MUTANT)) \
	$(if $(TRACE),--trace $(TRACE)) $(if $(CANARY),--canary)

.PHONY: sim
## SEED=n replays one; MINUTES=n
sim: sim-build ## Simulate clusters: all kept seeds, and fresh ones for up to 4 minutes
ifdef SEED
	$(SIM) --seed $(SEED) $(SIM_OPTIONS)
else ifdef MINUTES
	$(SIM) --minutes $(MINUTES) --seeds sim/seeds.txt --twice 3 --from $(COMMIT)-$(MINUTES) $(SIM_OPTIONS)
else
	$(SIM) --minutes 4 --at-least 30 --seeds sim/seeds.txt --twice 3 --from $(COMMIT) $(SIM_OPTIONS)
endif

.PHONY: sim-some
sim-some: sim-build ## The part that CI runs: 12 seeds, the canary, and two planted bugs
	sim/run-some $(SIM)

.PHONY: mutants
## NAMES=a,b; PART=1/4
mutants: sim-build ## Check that the simulator finds every planted bug
	$(SIM) --mutants $(NAMES) $(if $(PART),--part $(PART))

.PHONY: test-sim
## ONLY=part of a test's name
test-sim: setup-test-sim ## The simulator's tests of `make test`, optimized and with rare branches
	tools/testing/test sim $(SIM_BUILD) --tests -- $(or $(ONLY),--skip $(SLOW_TESTS))

.PHONY: test-slow
test-slow: setup-test-sim ## Interrupt six changes of root key, shares or slots at every step; 7 minutes
	tools/testing/test sim $(SIM_BUILD) --tests $(SLOW_TESTS)

.PHONY: sim-build
sim-build: setup-sim
	$(CARGO) build $(SIM_BUILD) --bin sim $(SIM_PROFILE)

# libFuzzer with the compiler as it is: coverage is a matter of stable flags, and only sanitizers want a nightly one, which
# find nothing in code without `unsafe`. The flags are for the target alone, so that build scripts go without, and have a
# folder of their own.
FUZZ_HOST = $(shell rustc -vV | sed -n 's/^host: //p')
FUZZ_TARGET_DIR := $(TARGET)/fuzz
FUZZ = $(FUZZ_TARGET_DIR)/$(FUZZ_HOST)/sim/fuzz
FUZZ_FLAGS = -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
	-Cllvm-args=-sanitizer-coverage-pc-table -Cllvm-args=-sanitizer-coverage-trace-compares

.PHONY: fuzz
## SECONDS=n or MINUTES=n; NAME=one parser; with NAME, INPUT=file replays
fuzz: fuzz-build ## Fuzz each parser of untrusted input for a minute
	@sim/fuzz/run $(FUZZ) $(or $(SECONDS),$(if $(MINUTES),$(MINUTES)*60,60)) "$(NAME)" "$(INPUT)"

.PHONY: fuzz-build
fuzz-build: setup-demo
	RUSTFLAGS="$(FUZZ_FLAGS)" \
		$(CARGO) build --target-dir $(FUZZ_TARGET_DIR) -p claviger-fuzz --bin fuzz --features search --target $(FUZZ_HOST) --profile sim

##@ Real nodes under stress

UPGRADES = $(findstring upgrade,$(NEMESIS))

.PHONY: jepsen
## WORKLOAD=a,b NEMESIS=a,b TIME=5m SEED=n NODES=3|5 REGIONS=1|2
## FROM and OLD=folders of built programs; FOLDER=x checks an earlier run
jepsen: setup-jepsen $(if $(UPGRADES),$(if $(OLD),,$(OLD_BUILD)/clavigerd)) ## Break the network, processes, disks and clocks (root)
	$(PROGRAMS)
ifdef FOLDER
	$(BUILT)/jepsen check "$(FOLDER)"
else
	PATH="$(dir $(PYTHON)):$$PATH" $(BUILT)/jepsen run --store $(TARGET)/jepsen $(if $(WORKLOAD),--workload "$(WORKLOAD)") $(if $(NEMESIS),--nemesis "$(NEMESIS)") \
		$(if $(TIME),--time "$(TIME)") $(if $(SEED),--seed "$(SEED)") $(if $(NODES),--nodes "$(NODES)") $(if $(REGIONS),--regions "$(REGIONS)") \
		$(if $(FROM),--clavigerd "$(FROM)/clavigerd") $(if $(UPGRADES),--old-clavigerd "$(or $(OLD),$(OLD_BUILD))/clavigerd")
endif

# Four minutes with the set-up and the checkers. Always the same faults, so that a red run can be repeated.
.PHONY: jepsen-some
jepsen-some:
	@$(MAKE) --no-print-directory jepsen TIME=215 SEED=1 NODES=3 REGIONS=1 \
		NEMESIS=partition-leader,partition-client,port-leader-in,port-all,packet-long,pause-leader,kill-leader,disk-power-cut

.PHONY: jepsen-planted
jepsen-planted: setup-jepsen ## Check that jepsen finds nine planted bugs; 12 minutes (root)
	$(PROGRAMS)
	PATH="$(dir $(PYTHON)):$$PATH" jepsen/find-planted-bugs $(TARGET)

.PHONY: powercut
## N=20 SEED=n ONLY=cuts|liars|damage
powercut: setup-powercut ## Cut the power under three nodes, again and again (root)
	$(PROGRAMS)
	$(BUILT)/powercut --cuts $(or $(N),20) $(if $(SEED),--seed $(SEED)) $(if $(ONLY),--only $(ONLY))

.PHONY: test-root
test-root: setup-demo ## Search a sealed node's memory for keys; part of `make test` (root)
	$(PROGRAMS)
	$(CARGO) test $(WORKSPACE) $(PROFILE) --test e2e memory:: -- --nocapture

.PHONY: test-wiping
test-wiping: setup-sim ## Check that optimized cryptography leaves no key on the stack
	$(CARGO) test -p claviger-core --release --lib stack_tests::

.PHONY: files
## GIB=16
files: setup-test ## Encrypt many gigabytes in constant memory
	$(PROGRAMS)
	CLAVIGER_FILES_GIB=$(or $(GIB),16) $(CARGO) test $(WORKSPACE) $(PROFILE) --test e2e files::

##@ Measure

# The benchmarks measure the programs of `make release`; with FOR=x86_64, those that we publish. With the same crates selected, the baseline
# node reuses their RocksDB.
BENCH_PROGRAMS = $(RELEASE_BUILD) $(RELEASE_CRATES) -p claviger-test-nodes -p claviger-bench --bin claviger-baseline --bin bench

.PHONY: bench
## ONLY=calls,bulk,algorithms,pkcs11,hsm,protocols,file,writes,failover,openbao,
## import,access,overload,growth,backups,disks,links,libraries
## not in the whole run: ONLY=teams, ONLY=audit, ONLY=builds AGAINST=another clavigerd
## FOR=x86_64 measures the programs that we publish
bench: setup-bench release ## What operations cost, beside etcd and OpenBao; 30 minutes
	$(BENCH_PROGRAMS)
	tools/bench/run $(TARGET) $(RELEASE_FOLDER) "$(ONLY)" "$(AGAINST)"

.PHONY: bench-chart
bench-chart: ## Redraw the manual's chart from the last `make bench`
	python3 tools/bench/chart.py $(TARGET)/bench.json docs/speed-openbao.svg

.PHONY: bench-scale
## AGAINST=another clavigerd, to compare the start times
bench-scale: release ## A node with 100, 100,000 and a million keys
	$(BENCH_PROGRAMS)
	$(RELEASE_FOLDER)/bench --out $(TARGET)/bench-scale.json --only growth --keys 100,100000,1000000 --rounds 91 \
		$(if $(AGAINST),--against "$(AGAINST)")

.PHONY: bench-region
bench-region: release ## A second region 0, 20 and 80 ms away, and a restore of 100,000 keys
	$(BENCH_PROGRAMS)
	$(RELEASE_FOLDER)/bench --out $(TARGET)/bench-region.json --only regions

.PHONY: sim-bench
sim-bench: sim-build ## Simulated seconds per second of CPU time
	$(SIM) --bench 10

.PHONY: unusual-table
## TUNE=1 tries other limits, for 7 minutes
unusual-table: setup-demo ## What `claviger audit unusual` finds in invented usage; 2 minutes
	$(PROGRAMS)
	$(BUILT)/examples/evaluate $(if $(TUNE),--tune)

##@ Release

RELEASE_COMMIT = $(or $(CLAVIGER_COMMIT),$(shell tools/release/release-commit))

# FOR=x86_64 or FOR=aarch64 builds for that CPU and for glibc 2.28, with a compiler from conda-forge.
RELEASE_BUILD = CLAVIGER_COMMIT=$(RELEASE_COMMIT) $(if $(FOR),tools/build/cross-cargo $(FOR)-unknown-linux-gnu build,$(RELEASE_CARGO) build --locked) --release
RELEASE_FOLDER = $(TARGET)/$(if $(FOR),cross/$(FOR)-unknown-linux-gnu/)release
PACKAGES = $(TARGET)/package$(if $(FOR),-$(FOR))

# Without --workspace, so that no library has features that only tests want.
RELEASE_CRATES := -p clavigerd -p claviger-cli -p claviger-backup -p claviger-kms-plugin

.PHONY: release
## FOR=x86_64|aarch64
release: setup-build ## Build the programs and the PKCS #11 module for real hosts, in target/release
	$(RELEASE_BUILD) $(RELEASE_CRATES)
	$(RELEASE_BUILD) -p claviger-pkcs11-module

.PHONY: package
## FOR=x86_64|aarch64 packs for glibc 2.28, with an RPM; FROM=folder of built programs
package: setup-package $(if $(FOR),setup-portable) $(if $(FROM),,release) ## Build two Debian packages, a tar file and an SBOM, in target/package
	@FOR=$(FOR) deploy/package/build.sh $(or $(FROM),$(RELEASE_FOLDER)) $(PACKAGES)

.PHONY: package-check
## FROM=folder of built programs; FOR=x86_64|aarch64 checks the files of `make package`
package-check: setup-package-check $(if $(FOR),setup-portable,$(if $(FROM),,setup-demo)) ## Install the package into an empty root, and take the tour (root)
ifdef FOR
	tests/package/check-portable.sh $(FOR) $(PACKAGES)
else
	$(if $(FROM),,$(PROGRAMS))
	tests/package/check.sh $(or $(FROM),$(BUILT))
endif

OLD_PROGRAMS = CLAVIGER_TEST_OLD_PROGRAMS="$(abspath $(or $(OLD),$(OLD_BUILD)))"

.PHONY: test-upgrade
## OLD=folder of its built programs
test-upgrade: setup-test setup-protocols $(if $(OLD),,$(OLD_BUILD)/clavigerd) ## Build the last release, and upgrade from it under load
	$(PROGRAMS)
	$(OLD_PROGRAMS) $(TEST) --test e2e -- --ignored upgrade::
	$(OLD_PROGRAMS) tools/testing/pytest upgrade

UNPACKED = $(abspath $(TARGET))/unpacked
PACKAGED = $(UNPACKED)/$(if $(FOR),launchers,usr/bin)

# Not under qemu, which keeps the emulated registers in the memory that this test searches.
WIPE_TEST = $(if $(filter aarch64,$(FOR)),,gone_when_it_is_sealed)

.PHONY: test-kept-data
## FOR=x86_64|aarch64
test-kept-data: setup-test ## With the programs of `make package`: open each release's data, and search a sealed node's memory
	rm -rf "$(UNPACKED)"
	dpkg-deb --extract $(PACKAGES)/claviger_*.deb "$(UNPACKED)"
	$(if $(FOR),tools/build/cross-launchers $(FOR) "$(UNPACKED)/usr/bin" "$(PACKAGED)" --softhsm)
	"$(PACKAGED)/clavigerd" --version
	"$(PACKAGED)/claviger" --version
	$(PROGRAMS) --tests
	CLAVIGER_TEST_PROGRAMS="$(PACKAGED)" $(TEST) --test compat --test e2e -- stored::a_ keys::stored_ stored_in_format_2 still_open $(WIPE_TEST)

.PHONY: test-arm
test-arm: setup-protocols setup-portable ## Let the node of `make package FOR=aarch64` join two x86 nodes, under qemu (root)
	$(PROGRAMS)
	tools/testing/pytest platforms -k test_arm

.PHONY: test-windows
test-windows: setup-windows ## A custodian and a program under Wine; installs 2 GB (root)
	tools/testing/debian-root "$(TOOLS)/cross/wine" trixie --include=wine,wine64
	tools/build/cross-cargo x86_64-pc-windows-gnu build --profile demo -p claviger-cli -p claviger-client --bin claviger --example file
	$(PROGRAMS)
	tools/testing/pytest platforms -k test_windows

.PHONY: test-install
test-install: setup-protocols ## Install only the command line, with the README's command (root)
	tools/testing/pytest platforms -k test_install

.PHONY: test-fresh
## KEEP=1 continues in the last run's root
test-fresh: ## Run `make demo` and `make test` as a user in a fresh Debian 13 (root)
	tests/fresh-machine $(TARGET)/fresh-machine

.PHONY: release-check
## ONLY=step,step; SHOW=1 lists the open steps; LONG=1 repeats more, for 14 hours
release-check: ## Run everything that a release must pass, or continue doing so (root)
	@tools/release/release-check $(if $(SHOW),--show) $(if $(LONG),--long) $(subst $(COMMA), ,$(ONLY))
