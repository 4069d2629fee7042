# Cloister's make targets; `make help` lists them.
SHELL := /bin/bash
.DEFAULT_GOAL := build

export CGO_ENABLED ?= 0
export GOTOOLCHAIN := $(shell packaging/toolchain)
# Builds, tests and linters use the same flags, so that each package is compiled once. The linker would strip DWARF anyway.
COMPILE := -trimpath -gcflags=all=-dwarf=false
export GOFLAGS := $(filter-out $(COMPILE),$(shell go env GOFLAGS)) $(COMPILE)
# With 3 GB of memory per CPU, the compiler can skip most garbage collections.
GO      := env $(shell awk -v cpus=$$(nproc) '/^MemTotal/ && $$2 > cpus * 3e6 {print "GOGC=off GOMEMLIMIT=2GiB"}' /proc/meminfo) go
GOARCH  ?= $(shell go env GOARCH)
COMMIT  ?= $(shell git describe --always --dirty --abbrev=12 --exclude '*' 2>/dev/null)
RELEASE := $(shell sed -n 's/^const release = "\(.*\)"$$/\1/p' internal/cli/version.go)
TOOLS   := $(CURDIR)/bin/tools
OUT     ?= bin
ARCHS   ?= amd64 arm64
IMAGE   ?= docker.io/library/cloister:$(shell sed -n 's/^appVersion: //p' packaging/chart/Chart.yaml)
GUEST   := internal/guest/binary/bin/cloister-guest-$(GOARCH)
SSHD    := internal/guest/binary/bin/cloister-sshd-$(GOARCH)
SENTRY  := internal/engine/gvisor/sentry/bin/cloister-sentry-$(GOARCH).gz
FIRST_SENTRY := $(SENTRY:.gz=.first)
LDFLAGS := -s -w -X github.com/cloister-dev/cloister/internal/cli.commit=$(COMMIT)
SUDO    := $(shell [ "$$(id -u)" = 0 ] || echo "sudo --preserve-env=PATH,GOPROXY,GOFLAGS,GOTOOLCHAIN,HOME,CGO_ENABLED,TEST_SEED")
RUNNER  := $(SUDO) go run ./test/runner -started $(shell date +%s) $(if $(SLOTS),-slots $(SLOTS)) $(if $(SINCE),-since $(SINCE))
NPM_STAMP := node_modules/.package-lock.json
FUZZTIME ?= 10s
CHAOS_TIME ?= 10m

.PHONY: help up down check test test-integration test-slow test-full quick-setup test-setup suites results build guest sentry console package fmt fmt-check gen lint unit race load load-cluster load-peers load-turns fuzz chaos clean

help: ## list the targets
	@awk -F':.*## ' '/^[a-z0-9-]+:.*## / {printf "  %-17s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

up: ## install missing packages, build, start the daemon, and run a command in a sandbox
	@SUDO='$(SUDO)' GO_BUILD='$(GO) build' packaging/up $(UP_FLAGS)

down: ## stop what `make up` started; DOWN_FLAGS=--purge also deletes sandboxes and data
	@$(SUDO) bin/cloister down $(DOWN_FLAGS)

check: ## run fmt-check and lint, then the unit tests of the packages that differ from BASE and of their importers
	@$(MAKE) --no-print-directory fmt-check lint guest sentry
	@SUDO='$(SUDO)' test/script/check $(BASE)

test: $(if $(TESTS),test-setup,quick-setup) ## run the quick unit tests and the smoke tests, or the named TESTS of any tier
test-integration: test-setup ## run the other unit tests and the multi-host, SDK, console and chaos tests
test-slow: test-setup ## run the slow suites whose inputs changed since they last passed on this host
test-full: test-setup ## run all tiers, including the tests that boot emulated VMs, with random seeds

test test-integration test-slow test-full:
	@$(RUNNER) $(if $(TESTS),run $(TESTS),$@ $(SUITES))

suites: ## list the suites; SUITES='sdk vms' limits a test target to those
	@go run ./test/runner suites

results: ## show the stored results of each suite for HEAD, or for all commits from SINCE on
	@$(RUNNER) results

quick-setup test-setup:
	@echo "Installing missing packages and building"; $(SUDO) true
	@$(SUDO) test/script/install-deps $(@:-setup=) & $(MAKE) -s build; built=$$?; wait $$! && exit $$built

build: guest sentry $(FIRST_SENTRY).sha256 console ## build the static binary bin/cloister for this host or for GOARCH
	$(GO) build -ldflags '$(LDFLAGS)' -o $(OUT)/cloister ./cmd/cloister

# docs/decisions/sentry-tuning.md explains -R.
guest: ## build the guest agent and the SSH server for sandboxes, which bin/cloister embeds
	@find $(dir $(GUEST)) -name 'cloister-*' ! -name '$(notdir $(GUEST))' ! -name '$(notdir $(SSHD))' -delete # bin/cloister embeds the whole directory
	$(GO) build -ldflags '-s -w -R 0x80000' -o $(GUEST) ./cmd/cloister-guest
	$(GO) build -ldflags '-s -w' -o $(SSHD) ./cmd/cloister-sshd

sentry: ## build the gVisor sentry, which bin/cloister embeds
	@find $(dir $(SENTRY)) -name 'cloister-*' ! -name 'cloister-sentry-$(GOARCH).*' -delete
	$(GO) build -ldflags '-s -w' -o $(OUT)/cloister-sentry ./cmd/cloister-sentry
	@[ $(SENTRY:.gz=.sha256) -nt $(OUT)/cloister-sentry ] || { gzip -6 -n -c $(OUT)/cloister-sentry > $(SENTRY) && \
		sha256sum < $(OUT)/cloister-sentry > $(SENTRY:.gz=.sha256); }

$(FIRST_SENTRY).sha256: packaging/first-sentry
	GO_BUILD='$(GO) build' packaging/first-sentry $(FIRST_SENTRY)

console: ## build the web console if its sources have changed; bin/cloister embeds it
	@web/build

package: $(TOOLS)/nfpm ## build a .deb, an .rpm, a tarball and the CLI for macOS and Windows, for each of ARCHS, in bin/packages
	packaging/build $(RELEASE) $(ARCHS)

release: ## build the packages, archives, image and chart of HEAD for ARCHS, with checksums, in bin/release
	packaging/release $(RELEASE) $(OUT)/release $(ARCHS)

.PHONY: release cli notices image chart-tools kubernetes-tools
cli: # for a GOOS other than Linux, where the binary has only the client commands
	$(GO) build -ldflags '$(LDFLAGS)' -o $(OUT)/ ./cmd/cloister

notices: # follows build; CLIS names further binaries to cover
	@mkdir -p $(OUT)/doc && cp LICENSE $(OUT)/doc
	GOARCH= $(GO) run ./packaging/notices $(OUT)/doc $(RELEASE) web $(OUT)/cloister $(GUEST) $(SSHD) $(SENTRY:.gz=)*.gz $(CLIS)

image: ## build the container image IMAGE for ARCHS, as the OCI archive bin/cloister-image.tar
	for arch in $(ARCHS); do GOARCH=$$arch $(MAKE) --no-print-directory -j1 build notices OUT=bin/image/$$arch || exit; done
	$(GO) run ./packaging/image bin/cloister-image.tar $(IMAGE) $(foreach arch,$(ARCHS),$(arch)=bin/image/$(arch)/cloister)

chart-tools kubernetes-tools:
	@$(SUDO) test/script/install-tools $(@:-tools=)

fmt: $(TOOLS)/gofumpt $(TOOLS)/gci ## correct what fmt-check finds
	@SUDO='$(SUDO)' test/script/fmt write

fmt-check: $(TOOLS)/gofumpt $(TOOLS)/gci $(TOOLS)/actionlint ## check the formatting, go.mod, the workflows, and the shell, JavaScript and Python files
	@SUDO='$(SUDO)' test/script/fmt check

gen: $(TOOLS)/buf web/tools/$(NPM_STAMP) ## regenerate the RPC code, the references, openapi.json and the console's types
	test/script/generate write

lint: $(TOOLS)/apidiff $(TOOLS)/buf $(TOOLS)/golangci-lint console-packages web/tools/$(NPM_STAMP) examples/$(NPM_STAMP) ## check types, compatibility with the last release and generated files, and run the linters
	$(TOOLS)/buf lint
	web/node_modules/.bin/tsc --noEmit --project web
	web/node_modules/.bin/tsc --noEmit --project examples
	test/script/sources python-source test/script/python-tool mypy --config-file tools/lint/mypy.ini
	test/script/compat
	SUDO='$(SUDO)' test/script/generate check
	$(TOOLS)/golangci-lint run --allow-parallel-runners ./...

.PHONY: console-packages
console-packages:
	@web/build --install-only

unit: guest ## run the unit tests (those that need root are skipped without it)
	go test ./client ./cmd/... ./internal/...

race: guest ## run the unit tests under the race detector
	CGO_ENABLED=1 go test -race -timeout 30m $$(go list ./client ./internal/... | grep -v /engine/gvisor)

.PHONY: e2e vms-random
e2e: test-setup
	@$(RUNNER) test-integration sdk

vms-random: ## run random VM operations for TIME and check them against a model; SEED repeats a run (root)
	$(SUDO) env REQUIRE_HOSTS=1 go test -count=1 -v -timeout 24h -run TestRandom ./internal/node/vmm -random.for $(or $(TIME),10m) -random.seed $(or $(SEED),0)

.PHONY: try-gvisor
try-gvisor: ## build and test a copy of the tree with the gVisor version GVISOR, and report what broke (root)
	@SUDO='$(SUDO)' test/script/try-gvisor $(GVISOR)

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

fuzz: guest ## run every fuzz test for FUZZTIME, or those whose directory or name matches FUZZ
	FUZZTIME=$(FUZZTIME) test/script/fuzz-all '$(FUZZ)'

.PHONY: vulncheck
vulncheck: ## report the known vulnerabilities that the binaries can reach; needs vuln.go.dev
	go run golang.org/x/vuln/cmd/govulncheck@v1.10.0 ./cmd/...

clean: ## delete build outputs
	rm -rf bin internal/server/console/dist/pages web/node_modules web/tools/node_modules examples/node_modules $(GUEST) $(SSHD) $(SENTRY:.gz=.*)

$(TOOLS)/buf: tools/go.mod
	cd tools && GOBIN=$(TOOLS) $(GO) install tool && touch $@

# Each is built alone, so that fmt-check does not wait for the linters.
$(addprefix $(TOOLS)/,apidiff gci gofumpt golangci-lint): tools/lint/go.mod
	cd tools/lint && GOBIN=$(TOOLS) $(GO) install $$(grep '/$(@F)$$' go.mod) && touch $@

$(TOOLS)/actionlint:
	GOBIN=$(TOOLS) $(GO) install github.com/rhysd/actionlint/cmd/actionlint@v1.7.12

%/$(NPM_STAMP): %/package-lock.json
	npm --prefix $* ci --no-audit --no-fund --silent

$(TOOLS)/nfpm: tools/package/go.mod
	cd tools/package && GOBIN=$(TOOLS) GOARCH= $(GO) install tool && touch $@
