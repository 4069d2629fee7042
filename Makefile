# Cloister's make targets; `make help` lists them.
SHELL := /bin/bash
.DEFAULT_GOAL := build

export CGO_ENABLED ?= 0
# Root gets this PATH, from which Debian omits sbin for regular users.
export PATH := $(PATH):/usr/local/sbin:/usr/sbin:/sbin
export PROGRESS_START := $(or $(PROGRESS_START),$(shell date +%s))
# This neither downloads a toolchain, nor complains under `sudo make install`, where Go may be missing.
GO_ENV  := 2>/dev/null GOTOOLCHAIN=local go env
export GOTOOLCHAIN := $(shell packaging/toolchain)
# Builds, tests and linters use the same flags, so that each package is compiled once. The linker would strip DWARF anyway.
COMPILE := -trimpath -gcflags=all=-dwarf=false
export GOFLAGS := $(filter-out $(COMPILE),$(shell $(GO_ENV) GOFLAGS)) $(COMPILE)
# With 3 GB of memory per CPU, the compiler and the linker can skip most garbage collections.
LAZY_GC := env $(shell awk -v cpus=$$(nproc) '/^MemTotal/ && $$2 > cpus * 3e6 {print "GOGC=off GOMEMLIMIT=2GiB"}' /proc/meminfo)
GO      := $(LAZY_GC) go
BUILD   := $(GO) build -v
STEP    := packaging/progress
GOARCH  ?= $(shell $(GO_ENV) GOARCH)
COMMIT  ?= $(shell $(if $(wildcard .git),git describe --always --dirty --abbrev=12 --exclude '*',grep -oE '^[0-9a-f]{12}' packaging/commit) 2>/dev/null)
RELEASE := $(shell sed -n 's/^const release = "\(.*\)"$$/\1/p' internal/cli/version.go)
TOOLS   := bin/tools
OUT     ?= bin
ARCHS   ?= amd64 arm64
IMAGE   ?= docker.io/library/cloister:$(shell sed -n 's/^appVersion: //p' packaging/chart/Chart.yaml)
GUEST   := internal/guest/binary/bin/cloister-guest-$(GOARCH)
SSHD    := internal/guest/binary/bin/cloister-sshd-$(GOARCH)
SENTRY  := internal/engine/gvisor/sentry/bin/cloister-sentry-$(GOARCH).gz
LDFLAGS := -s -w -X github.com/cloister-dev/cloister/internal/cli.commit=$(COMMIT)
# SUDO runs the daemon and apt. AS_ROOT runs whatever calls Go or npm, or writes to this tree.
SUDO    := $(shell [ "$$(id -u)" = 0 ] || echo "sudo --preserve-env=PATH,HOME,http_proxy,https_proxy,no_proxy,HTTP_PROXY,HTTPS_PROXY,NO_PROXY")
AS_ROOT := test/script/as-root
RUNNER  := $(AS_ROOT) bin/runner -started $(PROGRESS_START) -toolexec '$(LAZY_GC)' $(if $(SLOTS),-slots $(SLOTS)) $(if $(SINCE),-since $(SINCE)) $(if $(REPEAT),-repeat $(REPEAT))
NPM_STAMP := node_modules/.package-lock.json
FUZZTIME ?= 10s
CHAOS_TIME ?= 10m

.PHONY: help up down check test test-integration test-slow test-full quick-setup test-setup suites results build guest sentry console package fmt fmt-check gen lint unit race load load-cluster load-images load-peers load-turns fuzz chaos clean

help: ## list the targets
	@awk -F':.*## ' '/^[a-z0-9-]+:.*## / {printf "  %-17s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

up: ## install missing packages, build, start the daemon, and run a command in a sandbox
	@SUDO='$(SUDO)' packaging/up $(UP_FLAGS)

down: ## stop what `make up` started; DOWN_FLAGS=--purge also deletes sandboxes and data
	@$(SUDO) bin/cloister down $(DOWN_FLAGS)

.PHONY: install
install: ## install Cloister as a systemd service and start it; with DESTDIR or PREFIX, only copy its files
	@SUDO='$(SUDO)' packaging/install $(UP_FLAGS)

check: ## run fmt-check and lint, then the unit tests of the packages that differ from BASE and of their importers
	@$(MAKE) --no-print-directory fmt-check lint guest sentry
	@test/script/check $(BASE)

test: $(if $(TESTS),test-setup,quick-setup) ## run the quick unit tests and the smoke tests, or the named TESTS of any tier
test-integration: test-setup ## run the other unit tests and the multi-host, SDK, console and chaos tests
test-slow: test-setup ## run the slow suites whose inputs changed since they last passed on this host
test-full: test-setup ## run all tiers, including the tests that boot emulated VMs, with random seeds

test test-integration test-slow test-full:
	@$(RUNNER) $(if $(TESTS),run $(TESTS),$@ $(SUITES))

.PHONY: test-python
test-python: test-setup ## run the tests of the Python SDK; PYTHON_PACKAGES=newest replaces the locked versions
	@$(RUNNER) run TestPythonSDK TestPythonSDKUnderMaintenance TestPythonSDKLeavesStoppingServers TestPythonPages TestEvaluationTutorial

suites: ## list the suites; SUITES='sdk vms' limits a test target to those
	@go run ./test/runner suites

results: runner ## show the stored results of each suite for HEAD, or for all commits from SINCE on
	@$(RUNNER) results

quick-setup test-setup:
	@SUDO='$(SUDO)' test/script/setup $(@:-setup=)

.PHONY: lean complete first-sentry prefetch runner
build: first-sentry ## build the static binary bin/cloister for this host or for GOARCH; warn of parts that cannot be built
complete: first-sentry ## like build, but fail if a part cannot be built
complete: export REQUIRE_ALL := 1
lean: ## like build, but do not build the sentry for checkpoints of 0.1 to 0.3
build complete lean: guest sentry console
	@$(STEP) 'Building $(OUT)/cloister' $(BUILD) -ldflags '$(LDFLAGS)' -o $(OUT)/cloister ./cmd/cloister

prefetch:
	@$(STEP) 'Building the image tools' $(BUILD) -ldflags '-s -w' -o bin/prefetch ./packaging/prefetch

runner:
	@$(STEP) 'Building the test runner' $(BUILD) -ldflags '-s -w' -o bin/runner ./test/runner

# docs/decisions/sentry-tuning.md explains -R.
guest: ## build the guest agent and the SSH server for sandboxes, which bin/cloister embeds
	@find $(dir $(GUEST)) -name 'cloister-*' ! -name '$(notdir $(GUEST))' ! -name '$(notdir $(SSHD))' -delete # bin/cloister embeds the whole directory
	@$(STEP) 'Building the guest agent' $(BUILD) -ldflags '-s -w -R 0x80000' -o $(GUEST) ./cmd/cloister-guest
	@$(STEP) 'Building the SSH server' $(BUILD) -ldflags '-s -w' -o $(SSHD) ./cmd/cloister-sshd

sentry: ## build the gVisor sentry, which bin/cloister embeds
	@find $(dir $(SENTRY)) -name 'cloister-*' ! -name 'cloister-sentry-$(GOARCH).*' -delete
	@$(STEP) 'Building the gVisor sentry' $(BUILD) -ldflags '-s -w' -o $(OUT)/cloister-sentry ./cmd/cloister-sentry
	@[ $(SENTRY:.gz=.sha256) -nt $(OUT)/cloister-sentry ] || { gzip -6 -n -c $(OUT)/cloister-sentry > $(SENTRY) && \
		sha256sum < $(OUT)/cloister-sentry > $(SENTRY:.gz=.sha256); }

first-sentry:
	@GO_BUILD='$(BUILD)' packaging/first-sentry build $(SENTRY:.gz=.first)

console: ## build the web console if its sources have changed; bin/cloister embeds it
	@$(STEP) 'Building the web console' web/build

package: $(TOOLS)/nfpm ## build a .deb, an .rpm, a tarball and the CLI for macOS and Windows, for each of ARCHS, in bin/packages
	packaging/build $(RELEASE) $(ARCHS)

.PHONY: dist
dist: ## write a source archive of HEAD that builds offline, with the modules and the console, to bin
	@packaging/dist $(RELEASE) $(OUT)

release: ## build the packages, archives, image and chart of HEAD for ARCHS, with checksums, in bin/release
	packaging/release $(RELEASE) $(OUT)/release $(ARCHS)

.PHONY: release cli notices image chart-tools kubernetes-tools
cli: # for a GOOS other than Linux, where the binary has only the client commands
	@$(STEP) 'Building the CLI for $(GOOS)' $(BUILD) -ldflags '$(LDFLAGS)' -o $(OUT)/ ./cmd/cloister

notices: # follows build; CLIS names further binaries to cover
	@mkdir -p $(OUT)/doc && cp LICENSE $(OUT)/doc
	@REQUIRE_ALL=1 web/build --install-only # a source archive has the console's pages, but not its licenses
	GOARCH= $(GO) run ./packaging/notices $(OUT)/doc $(RELEASE) web $(OUT)/cloister $(GUEST) $(SSHD) $(SENTRY:.gz=)*.gz $(CLIS)

image: ## build the container image IMAGE for ARCHS, as the OCI archive bin/cloister-image.tar
	for arch in $(ARCHS); do GOARCH=$$arch $(MAKE) --no-print-directory -j1 complete notices OUT=bin/image/$$arch || exit; done
	$(GO) run ./packaging/image bin/cloister-image.tar $(IMAGE) $(foreach arch,$(ARCHS),$(arch)=bin/image/$(arch)/cloister)

chart-tools kubernetes-tools:
	@$(AS_ROOT) test/script/install-tools $(@:-tools=)

fmt: $(TOOLS)/gofumpt $(TOOLS)/gci ## correct what fmt-check finds
	@SUDO='$(SUDO)' test/script/fmt write

fmt-check: $(TOOLS)/gofumpt $(TOOLS)/gci $(TOOLS)/actionlint ## check the formatting, go.mod, the workflows, and the shell, JavaScript and Python files
	@SUDO='$(SUDO)' test/script/fmt check

gen: $(TOOLS)/protoc-gen-go web/tools/$(NPM_STAMP) ## regenerate the RPC code, the references, openapi.json and the console's types
	test/script/generate write

lint: $(TOOLS)/apidiff $(TOOLS)/protoc-gen-go $(TOOLS)/golangci-lint console-packages web/tools/$(NPM_STAMP) examples/$(NPM_STAMP) ## check types, compatibility with the last release and generated files, and run the linters
	web/tools/node_modules/.bin/buf lint
	web/node_modules/.bin/tsc --noEmit --project web
	web/node_modules/.bin/tsc --noEmit --project examples
	test/script/sources python-source test/script/python-tool mypy --config-file tools/lint/mypy.ini
	test/script/compat
	test/script/generate check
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
	$(AS_ROOT) env REQUIRE_HOSTS=1 go test -count=1 -v -timeout 24h -run TestRandom ./internal/node/vmm -random.for $(or $(TIME),10m) -random.seed $(or $(SEED),0)

.PHONY: try-gvisor
try-gvisor: ## build and test a copy of the tree with the gVisor version GVISOR, and report what broke (root)
	@test/script/try-gvisor $(GVISOR)

.PHONY: machines
machines:
	@$(SUDO) test/script/install-deps machines

chaos: lean ## inject random faults into a cluster for CHAOS_TIME and check its invariants; CHAOS_SERVERS=3 uses three servers; CHAOS_SEED repeats a run (root)
	$(AS_ROOT) env REQUIRE_HOSTS=1 CHAOS_TIME=$(CHAOS_TIME) CHAOS_SERVERS=$(CHAOS_SERVERS) CHAOS_SEED=$(CHAOS_SEED) CHAOS_LOG=$(CHAOS_LOG) \
		go test -count=1 -v -timeout 2h -run '^TestChaos$$' ./test/chaos

.PHONY: job
job: lean ## run 1,500 trials, or JOB_TRIALS, on a cluster under maintenance, and then a shorter job in which a node loses power (root)
	@$(SUDO) test/script/install-deps job
	$(AS_ROOT) env REQUIRE_HOSTS=1 JOB_TRIALS=$(JOB_TRIALS) JOB_SEED=$(JOB_SEED) go test -count=1 -v -timeout 4h -run '^Test(WholeJob|JobWithPowerLoss)$$' ./test/chaos

load: lean ## benchmark the hot paths (root)
	$(AS_ROOT) go test -run '^$$' -bench . -benchtime 2s ./test/load/... ./internal/proxy/... ./internal/node/journal/... ./internal/server/scheduler/...

load-peers: lean ## compare the time to a first command with other runtimes (root, idle host)
	$(AS_ROOT) go test -run '^$$' -bench . -benchtime 1x -count=1 -timeout 20m ./test/load/peers

load-images: lean ## compare pulls of a generated image set with containerd; LOAD_FLAGS='ROOT PROJECT DIR...' (root)
	$(AS_ROOT) test/load/images/compare bin/cloister $(LOAD_FLAGS)

load-turns: build ## compare this version with the oldest release, and a long-running daemon with a new one (root, idle host)
	$(AS_ROOT) go test -run '^$$' -bench . -benchtime 1x -count=1 -timeout 2h ./test/load/turns -args $(LOAD_FLAGS)

load-cluster: lean ## benchmark cluster operations; takes a few minutes (root, idle host)
	$(AS_ROOT) env REQUIRE_HOSTS=1 go test -run '^$$' -bench . -benchtime 1x -count=1 -timeout 20m ./test/load/cluster

fuzz: guest ## run every fuzz test for FUZZTIME, or those whose directory or name matches FUZZ
	FUZZTIME=$(FUZZTIME) test/script/fuzz-all '$(FUZZ)'

.PHONY: vulncheck
vulncheck: ## report the known vulnerabilities that the binaries can reach; needs vuln.go.dev
	go run golang.org/x/vuln/cmd/govulncheck@v1.10.0 ./cmd/...

clean: ## delete build outputs
	rm -rf bin internal/server/console/dist/pages web/node_modules web/tools/node_modules examples/node_modules $(GUEST) $(SSHD) $(SENTRY:.gz=.*)

$(TOOLS)/protoc-gen-go: tools/go.mod
	cd tools && GOBIN='$(CURDIR)/$(TOOLS)' $(GO) install tool && touch '$(CURDIR)/$@'

# Each is built alone, so that fmt-check does not wait for the linters.
$(addprefix $(TOOLS)/,apidiff gci gofumpt golangci-lint): tools/lint/go.mod
	cd tools/lint && GOBIN='$(CURDIR)/$(TOOLS)' $(GO) install $$(grep '/$(@F)$$' go.mod) && touch '$(CURDIR)/$@'

$(TOOLS)/actionlint:
	GOBIN='$(CURDIR)/$(TOOLS)' $(GO) install github.com/rhysd/actionlint/cmd/actionlint@v1.7.12

%/$(NPM_STAMP): %/package-lock.json
	npm --prefix $* ci --no-audit --no-fund --silent

$(TOOLS)/nfpm: tools/package/go.mod
	cd tools/package && GOBIN='$(CURDIR)/$(TOOLS)' GOARCH= $(GO) install tool && touch '$(CURDIR)/$@'
