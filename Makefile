# Cloister's make targets; `make help` lists them.
SHELL := /bin/bash
.DEFAULT_GOAL := build

export CGO_ENABLED ?= 0
# The same for builds, tests and linters, so that each dependency is compiled once.
export GOFLAGS := $(filter-out -trimpath,$(shell go env GOFLAGS)) -trimpath
GOARCH  ?= $(shell go env GOARCH)
COMMIT  ?= $(shell git describe --always --dirty --abbrev=12 --exclude '*' 2>/dev/null)
TOOLS   := $(CURDIR)/bin/tools
OUT     ?= bin
ARCHS   ?= amd64 arm64
GUEST   := internal/guest/binary/bin/cloister-guest-$(GOARCH)
SENTRY  := internal/engine/gvisor/sentry/bin/cloister-sentry-$(GOARCH).gz
LDFLAGS := -s -w -X github.com/cloister-dev/cloister/internal/cli.commit=$(COMMIT)
SUDO    := $(shell [ "$$(id -u)" = 0 ] || echo "sudo --preserve-env=PATH,GOPROXY,GOFLAGS,HOME")
FUZZTIME ?= 10s
CHAOS_TIME ?= 10m

.PHONY: help up down test build guest sentry console package package-machine gen lint unit race hosts e2e servers kernels load load-cluster load-peers load-turns fuzz chaos cover clean install-deps

help: ## list the targets
	@awk -F':.*## ' '/^[a-z-]+:.*## / {printf "  %-14s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

up: ## install what the machine lacks, build, start, and show a sandbox that ran a command
	@$(SUDO) test/script/install-deps run
	@$(MAKE) --no-print-directory build
	@$(SUDO) bin/cloister up --detach --replace $(UP_FLAGS)

down: ## stop what `make up` started; sandboxes end with DOWN_FLAGS=--purge
	@$(SUDO) bin/cloister down $(DOWN_FLAGS)

test: ## install what the tests need; run the unit, hosts and end-to-end tests
	@$(SUDO) test/script/install-deps test
	@$(MAKE) --no-print-directory package ARCHS=$(GOARCH)
	@$(MAKE) --no-print-directory build
	@$(SUDO) env REQUIRE_HOSTS=1 test/script/test-all

build: guest sentry console ## build the one static binary bin/cloister, for this machine or GOARCH
	go build -ldflags '$(LDFLAGS)' -o $(OUT)/cloister ./cmd/cloister

guest: ## build the agent that runs inside sandboxes; bin/cloister carries it
	@find $(dir $(GUEST)) -name 'cloister-*' ! -name '$(notdir $(GUEST))' -delete # bin/cloister carries what is there
	go build -ldflags '-s -w' -o $(GUEST) ./cmd/cloister-guest

sentry: ## build the program that sandboxes run in; bin/cloister carries it
	@find $(dir $(SENTRY)) -name 'cloister-*' ! -name 'cloister-sentry-$(GOARCH).*' -delete
	go build -ldflags '-s -w' -o $(OUT)/cloister-sentry ./cmd/cloister-sentry
	@[ $(SENTRY:.gz=.sha256) -nt $(OUT)/cloister-sentry ] || { gzip -6 -n -c $(OUT)/cloister-sentry > $(SENTRY) && \
		sha256sum < $(OUT)/cloister-sentry > $(SENTRY:.gz=.sha256); }

console: ## make the pages of the web console, where their sources have changed; bin/cloister carries them
	@web/build

package: $(TOOLS)/nfpm ## make .deb, .rpm and a tarball for each of ARCHS, in bin/packages
	packaging/build $(ARCHS)

gen: $(TOOLS)/buf ## regenerate internal/gen from proto/
	PATH=$(TOOLS):$$PATH buf generate
	PATH=$(TOOLS):$$PATH buf lint

lint: $(TOOLS)/golangci-lint gen-check ## run the linters and check that generated code is current
	go vet ./...
	$(TOOLS)/golangci-lint run --allow-parallel-runners ./...
	@$(MAKE) --no-print-directory console-check
	shellcheck test/script/* .ci/run web/build packaging/build packaging/deb/p* packaging/rpm/*

.PHONY: console-check
console-check: console
	npm --prefix web run check
	npm --prefix web/tools ci --no-audit --no-fund --silent && npm --prefix web run types
	@git diff --exit-code -- web/src/api || { echo "the console's types are out of date: commit what 'npm --prefix web run types' wrote"; exit 1; }

.PHONY: gen-check
gen-check: gen
	@git diff --exit-code -- internal/gen || { echo "internal/gen is out of date: commit what 'make gen' wrote"; exit 1; }

unit: guest ## run the unit tests (those that need root are skipped without it)
	go test ./cmd/... ./internal/...

race: guest ## run the unit tests under the race detector
	CGO_ENABLED=1 go test -race $$(go list ./internal/... | grep -v /engine/gvisor)

hosts: build ## run the tests that use network namespaces and real sandboxes (root)
	$(SUDO) env REQUIRE_HOSTS=1 go test -count=1 -p 1 -timeout 20m ./test/hosts/...

kernels: ## run the engine's suite on virtual machines, which takes minutes (root)
	@$(SUDO) test/script/install-deps test
	$(SUDO) env REQUIRE_HOSTS=1 go test -count=1 -v -tags emulated -timeout 40m ./internal/engine/qemu

.PHONY: vms vms-random
vms: build ## try virtual machines of Debian's packages, in networks, and with moves and nodes that fail, which takes minutes (root)
	@$(SUDO) test/script/install-deps test
	$(SUDO) env REQUIRE_HOSTS=1 go test -count=1 -v -tags emulated -timeout 60m -run 'TestDebianImage|TestNetworkOfVM|TestClusterVMMoveFaults|TestClusterVMNodeKilled' ./test/hosts

vms-random: ## do whatever comes to mind with virtual machines for TIME, and compare them with a model; SEED repeats a run (root)
	$(SUDO) env REQUIRE_HOSTS=1 go test -count=1 -v -timeout 24h -run TestRandom ./internal/vm -random.for $(or $(TIME),10m) -random.seed $(or $(SEED),0)

.PHONY: machines
machines:
	@$(SUDO) test/script/install-deps machines

package-machine: machines package ## run the packages in emulated machines: under systemd, and on arm64, which takes minutes (root)
	$(SUDO) env REQUIRE_HOSTS=1 go test -count=1 -v -tags emulated -timeout 30m -run 'TestThePackageOnACleanMachine|TestInstallUnderSystemd|TestSandboxOnArm64' ./test/install

servers: build ## run sandboxes on real NFS, GlusterFS and Ceph servers, which takes a quarter of an hour (root)
	@$(SUDO) test/script/install-deps test
	$(SUDO) env REQUIRE_HOSTS=1 go test -count=1 -v -tags emulated -timeout 80m ./test/servers

.PHONY: networks
networks: ## run the tests of sandboxes' networks on Debian's kernel, by its WireGuard, which takes minutes (root)
	@$(SUDO) test/script/install-deps test
	$(SUDO) env REQUIRE_HOSTS=1 go test -count=1 -v -tags emulated -timeout 30m ./test/networks

chaos: build ## break a cluster at random for CHAOS_TIME, and check its promises; CHAOS_SEED repeats a run (root)
	$(SUDO) env REQUIRE_HOSTS=1 CHAOS_TIME=$(CHAOS_TIME) CHAOS_SEED=$(CHAOS_SEED) CHAOS_LOG=$(CHAOS_LOG) \
		go test -count=1 -v -timeout 2h ./test/chaos

e2e: build ## drive the real binary with the pinned npm packages (root)
	$(SUDO) env REQUIRE_HOSTS=1 go test -count=1 -timeout 20m ./test/e2e/...

load: build ## print benchmark lines of the hot paths (root)
	$(SUDO) go test -run '^$$' -bench . -benchtime 2s ./test/load/... ./internal/proxy/... ./internal/journal/... ./internal/scheduler/...

load-peers: build ## print how long a first command takes here and with other runtimes (root, on a machine that does nothing else)
	$(SUDO) go test -run '^$$' -bench . -benchtime 1x -count=1 -timeout 20m ./test/load/peers

load-turns: build ## compare this version with the oldest released one, and an old daemon with a young one (root, on a machine that does nothing else)
	$(SUDO) go test -run '^$$' -bench . -benchtime 1x -count=1 -timeout 2h ./test/load/turns -args $(LOAD_FLAGS)

load-cluster: build ## print what machines of a cluster cost each other, in a few minutes (root, on a machine that does nothing else)
	$(SUDO) env REQUIRE_HOSTS=1 go test -run '^$$' -bench . -benchtime 1x -count=1 -timeout 20m ./test/load/cluster

fuzz: guest ## run every fuzz test for FUZZTIME
	FUZZTIME=$(FUZZTIME) test/script/fuzz-all

clean: ## remove what was built
	rm -rf bin internal/console/dist/pages web/node_modules web/tools/node_modules $(GUEST) $(SENTRY) $(SENTRY:.gz=.sha256)

$(TOOLS)/buf: tools/go.mod
	cd tools && GOBIN=$(TOOLS) go install tool && touch $@

$(TOOLS)/golangci-lint: tools/lint/go.mod
	cd tools/lint && GOBIN=$(TOOLS) go install tool && touch $@

$(TOOLS)/nfpm: tools/package/go.mod
	cd tools/package && GOBIN=$(TOOLS) GOARCH= go install tool && touch $@
