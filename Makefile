# Cloister's make targets; `make help` lists them.
SHELL := /bin/bash
.DEFAULT_GOAL := build

export CGO_ENABLED ?= 0
# Builds, tests and linters use the same flags, so that each package is compiled once. The linker would strip DWARF anyway.
COMPILE := -trimpath -gcflags=all=-dwarf=false
export GOFLAGS := $(filter-out $(COMPILE),$(shell go env GOFLAGS)) $(COMPILE)
# With 3 GB of memory per CPU, the compiler can skip most garbage collections.
GO      := env $(shell awk -v cpus=$$(nproc) '/^MemTotal/ && $$2 > cpus * 3e6 {print "GOGC=off GOMEMLIMIT=2GiB"}' /proc/meminfo) go
GOARCH  ?= $(shell go env GOARCH)
COMMIT  ?= $(shell git describe --always --dirty --abbrev=12 --exclude '*' 2>/dev/null)
TOOLS   := $(CURDIR)/bin/tools
OUT     ?= bin
ARCHS   ?= amd64 arm64
IMAGE   ?= docker.io/library/cloister:$(shell sed -n 's/^appVersion: //p' packaging/chart/Chart.yaml)
GUEST   := internal/guest/binary/bin/cloister-guest-$(GOARCH)
SENTRY  := internal/engine/gvisor/sentry/bin/cloister-sentry-$(GOARCH).gz
LDFLAGS := -s -w -X github.com/cloister-dev/cloister/internal/cli.commit=$(COMMIT)
SUDO    := $(shell [ "$$(id -u)" = 0 ] || echo "sudo --preserve-env=PATH,GOPROXY,GOFLAGS,HOME,CGO_ENABLED,TEST_SEED")
RUNNER  := $(SUDO) go run ./test/runner -started $(shell date +%s) $(if $(SLOTS),-slots $(SLOTS))
FUZZTIME ?= 10s
CHAOS_TIME ?= 10m

.PHONY: help up down check test test-slow test-full test-setup build guest sentry console package package-machine gen lint unit race hosts e2e servers kernels load load-cluster load-peers load-turns fuzz chaos cover clean install-deps

help: ## list the targets
	@awk -F':.*## ' '/^[a-z0-9-]+:.*## / {printf "  %-14s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

up: ## install missing packages, build, start the daemon, and run a command in a sandbox
	@SUDO='$(SUDO)' GO_BUILD='$(GO) build' packaging/up $(UP_FLAGS)

down: ## stop what `make up` started; DOWN_FLAGS=--purge also deletes sandboxes and data
	@$(SUDO) bin/cloister down $(DOWN_FLAGS)

check: $(TOOLS)/golangci-lint ## run unit tests and lint for the packages that differ from BASE, and their importers
	@$(MAKE) -s guest sentry
	@SUDO='$(SUDO)' test/script/check $(BASE)

test: test-setup ## run the unit, multi-host, SDK, console and chaos tests, or only the named SUITES
	@$(RUNNER) $(if $(SUITES),run $(SUITES),test)

test-slow: test-setup ## run the slow suites whose inputs changed since they last passed on this host
	@$(RUNNER) due

test-full: test-setup ## run all suites, including those that boot emulated VMs, with random seeds
	@$(RUNNER) full

test-setup:
	@echo "Installing missing packages and building"; $(SUDO) true
	@$(SUDO) test/script/install-deps test & $(MAKE) -s build; built=$$?; wait $$! && exit $$built

build: guest sentry console ## build the static binary bin/cloister for this host or for GOARCH
	$(GO) build -ldflags '$(LDFLAGS)' -o $(OUT)/cloister ./cmd/cloister

# docs/decisions/sentry-tuning.md explains -R.
guest: ## build the guest agent, which bin/cloister embeds
	@find $(dir $(GUEST)) -name 'cloister-*' ! -name '$(notdir $(GUEST))' -delete # bin/cloister embeds the whole directory
	$(GO) build -ldflags '-s -w -R 0x80000' -o $(GUEST) ./cmd/cloister-guest

sentry: ## build the gVisor sentry, which bin/cloister embeds
	@find $(dir $(SENTRY)) -name 'cloister-*' ! -name 'cloister-sentry-$(GOARCH).*' -delete
	$(GO) build -ldflags '-s -w' -o $(OUT)/cloister-sentry ./cmd/cloister-sentry
	@[ $(SENTRY:.gz=.sha256) -nt $(OUT)/cloister-sentry ] || { gzip -6 -n -c $(OUT)/cloister-sentry > $(SENTRY) && \
		sha256sum < $(OUT)/cloister-sentry > $(SENTRY:.gz=.sha256); }

console: ## build the web console if its sources have changed; bin/cloister embeds it
	@web/build

package: $(TOOLS)/nfpm ## build a .deb, an .rpm, a tarball and the CLI for macOS and Windows, for each of ARCHS, in bin/packages
	packaging/build $(ARCHS)

.PHONY: cli image chart-tools kubernetes-tools
cli: # for a GOOS other than Linux, where the binary has only the client commands
	$(GO) build -ldflags '$(LDFLAGS)' -o $(OUT)/ ./cmd/cloister

image: ## build the container image IMAGE for ARCHS, as the OCI archive bin/cloister-image.tar
	for arch in $(ARCHS); do GOARCH=$$arch $(MAKE) --no-print-directory build OUT=bin/image/$$arch || exit; done
	$(GO) run ./packaging/image bin/cloister-image.tar $(IMAGE) $(foreach arch,$(ARCHS),$(arch)=bin/image/$(arch)/cloister)

chart-tools kubernetes-tools:
	@$(SUDO) test/script/install-tools $(@:-tools=)

gen: $(TOOLS)/buf ## regenerate internal/rpc/gen from proto/
	PATH=$(TOOLS):$$PATH buf generate
	PATH=$(TOOLS):$$PATH buf lint

lint: $(TOOLS)/golangci-lint gen-check ## run the linters and check that generated code is current
	$(TOOLS)/golangci-lint run --allow-parallel-runners ./...
	@$(MAKE) --no-print-directory console-check
	shellcheck internal/cli/bench/work.sh test/harness/*.sh test/kubernetes/testdata/*.sh test/script/* .ci/run web/build packaging/build packaging/up packaging/deb/p* packaging/rpm/*

.PHONY: console-check
console-check: console
	npm --prefix web run check
	npm --prefix web/tools ci --no-audit --no-fund --silent && npm --prefix web run types
	@git diff --exit-code -- web/src/api || { echo "the console's types are out of date: commit what 'npm --prefix web run types' wrote"; exit 1; }

.PHONY: gen-check
gen-check: gen
	@git diff --exit-code -- internal/rpc/gen || { echo "internal/rpc/gen is out of date: commit what 'make gen' wrote"; exit 1; }

unit: guest ## run the unit tests (those that need root are skipped without it)
	go test ./client ./cmd/... ./internal/...

race: guest ## run the unit tests under the race detector
	CGO_ENABLED=1 go test -race $$(go list ./client ./internal/... | grep -v /engine/gvisor)

.PHONY: kernels vms vms-random servers networks package-machine
hosts kernels vms servers networks package-machine: test-setup
	@$(RUNNER) run $@

e2e: test-setup
	@$(RUNNER) run sdk

vms-random: ## run random VM operations for TIME and check them against a model; SEED repeats a run (root)
	$(SUDO) env REQUIRE_HOSTS=1 go test -count=1 -v -timeout 24h -run TestRandom ./internal/node/vmm -random.for $(or $(TIME),10m) -random.seed $(or $(SEED),0)

.PHONY: machines
machines:
	@$(SUDO) test/script/install-deps machines

chaos: build ## inject random faults into a cluster for CHAOS_TIME and check its invariants; CHAOS_SERVERS=3 uses three servers; CHAOS_SEED repeats a run (root)
	$(SUDO) env REQUIRE_HOSTS=1 CHAOS_TIME=$(CHAOS_TIME) CHAOS_SERVERS=$(CHAOS_SERVERS) CHAOS_SEED=$(CHAOS_SEED) CHAOS_LOG=$(CHAOS_LOG) \
		go test -count=1 -v -timeout 2h -run '^TestChaos$$' ./test/chaos

load: build ## benchmark the hot paths (root)
	$(SUDO) go test -run '^$$' -bench . -benchtime 2s ./test/load/... ./internal/proxy/... ./internal/node/journal/... ./internal/server/scheduler/...

load-peers: build ## compare the time to a first command with other runtimes (root, idle host)
	$(SUDO) go test -run '^$$' -bench . -benchtime 1x -count=1 -timeout 20m ./test/load/peers

load-turns: build ## compare this version with the oldest release, and a long-running daemon with a new one (root, idle host)
	$(SUDO) go test -run '^$$' -bench . -benchtime 1x -count=1 -timeout 2h ./test/load/turns -args $(LOAD_FLAGS)

load-cluster: build ## benchmark cluster operations; takes a few minutes (root, idle host)
	$(SUDO) env REQUIRE_HOSTS=1 go test -run '^$$' -bench . -benchtime 1x -count=1 -timeout 20m ./test/load/cluster

fuzz: guest ## run every fuzz test for FUZZTIME
	FUZZTIME=$(FUZZTIME) test/script/fuzz-all

clean: ## delete build outputs
	rm -rf bin internal/server/console/dist/pages web/node_modules web/tools/node_modules $(GUEST) $(SENTRY) $(SENTRY:.gz=.sha256)

$(TOOLS)/buf: tools/go.mod
	cd tools && GOBIN=$(TOOLS) $(GO) install tool && touch $@

$(TOOLS)/golangci-lint: tools/lint/go.mod
	cd tools/lint && GOBIN=$(TOOLS) $(GO) install tool && touch $@

$(TOOLS)/nfpm: tools/package/go.mod
	cd tools/package && GOBIN=$(TOOLS) GOARCH= $(GO) install tool && touch $@
