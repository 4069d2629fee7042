package main

import (
	"runtime"
	"slices"
	"strings"
	"time"
)

// tier says which make targets run a suite.
type tier int

const (
	// tierDefault runs in `make test`.
	tierDefault tier = iota
	// tierSlow runs in `make test-slow` when its inputs have changed.
	tierSlow
	// tierFull runs only in `make test-full`, which also runs the other tiers.
	tierFull
)

// suite is a named set of tests.
type suite struct {
	name string
	tier tier
	// packages are directories. A trailing "/..." includes subdirectories.
	packages []string
	// tag is the build tag that the tests need, if any.
	tag string
	// tests limits the suite to these functions. Without it, the suite has each test of its packages that no other suite names.
	tests []string
	// first are long tests that would otherwise start last and delay the end of the run.
	first []string
	// alone are tests that start dozens of sandboxes at once, or that need timely elections. They take all slots.
	alone []string
	// nested is a build tag of tests that the suite's own tests compile and run inside a VM.
	nested string
	// batch runs all packages with one `go test` command instead of one process per test.
	batch bool
	// weight is the number of slots that one process takes. The default is 1.
	weight  int
	timeout time.Duration
	// prepare is a make command line that runs before any test starts.
	prepare []string
	// inputs are the paths whose change makes a slow suite due.
	inputs []string
}

// emulationWeight is the weight of a test that keeps one CPU busy with an emulated VM.
const emulationWeight = 2

// suites returns all suites in the order in which they start. Long tests come first, so that short ones fill the end of a run.
func suites() []suite {
	return slices.Concat(defaultSuites(), slowSuites(), productionSuites(), classSuites(), fullSuites(), limitSuites(), templateSuites())
}

func defaultSuites() []suite {
	return []suite{
		{name: "unit", packages: []string{"client", "cmd/...", "docs", "internal/...", "packaging/...", "test/harness", "test/runner", "test/sim"}, batch: true, weight: 2, timeout: 15 * time.Minute},
		{name: "console", packages: []string{"test/console"}, weight: 2, timeout: 15 * time.Minute},
		{name: "sdk", packages: []string{"test/e2e", "test/oidc"}, weight: 2, timeout: 15 * time.Minute},
		{name: "chaos", packages: []string{"test/chaos"}, timeout: 10 * time.Minute},
		{
			name: "hosts", packages: []string{"test/hosts/..."}, timeout: 10 * time.Minute,
			alone: []string{"TestCrowdWakes", "TestFailover"},
			first: []string{"TestStorm", "TestMatrix", "TestDrivers", "TestWorkshopOfVMs", "TestCertificatesAreRenewed", "TestLaunch", "TestLaunchedAgain"},
		},
	}
}

// templateSuites install Debian packages into templates.
func templateSuites() []suite {
	return []suite{{
		name: "builtin", tier: tierFull, packages: []string{"test/e2e"}, weight: 2 * emulationWeight, timeout: 90 * time.Minute,
		tests: []string{"TestBuiltinTemplates", "TestEvaluationHarness"},
	}}
}

func slowSuites() []suite {
	modules := []string{"go.mod", "go.sum"}
	vms := []string{"internal/node/vmm", "internal/server/vms", "internal/engine/qemu/qmp", "internal/server/vms/vmimages", "internal/node/guestnet", "test/harness", "test/hosts/vm_*"}
	return []suite{
		{
			name: "cgroup2", tier: tierSlow, packages: []string{"test/hosts/cgroup2"}, tests: []string{"TestEngine"}, nested: "cgroup2",
			weight: 2 * emulationWeight, timeout: 65 * time.Minute,
			inputs: slices.Concat(modules, []string{"internal/engine", "test/emulator", "test/hosts/cgroup2"}),
		},
		{
			name: "linux-boot", tier: tierSlow, packages: []string{"test/hosts", "test/e2e"}, weight: emulationWeight, timeout: 20 * time.Minute,
			tests: []string{"TestVMLinux", "TestVMInside", "TestVMCredential", "TestVMWithoutAgent", "TestSandboxInMachine", "TestSDKKernel"},
			inputs: slices.Concat(modules, vms, []string{
				"cmd/cloister-guest", "internal/engine", "internal/guest", "internal/server/vms/sshgateway", "internal/cli/vms", "internal/cli/guestcmd",
				"test/emulator", "test/hosts/kernel_test.go", "test/e2e/kernel*", "test/e2e/package-lock.json",
			}),
		},
		{
			name: "vm-cycles", tier: tierSlow, packages: []string{"test/hosts"}, tests: []string{"TestVMCycles"}, timeout: 15 * time.Minute,
			inputs: slices.Concat(modules, vms),
		},
		{
			name: "go-install", tier: tierSlow, packages: []string{"test/install"}, tests: []string{"TestGoInstallRunsASandbox"},
			weight: emulationWeight, timeout: 20 * time.Minute,
			inputs: slices.Concat(modules, []string{"cmd", "internal/daemon/selfbuild", "internal/server/console", "internal/engine", "internal/guest", "test/install"}),
		},
		{
			name: "rpm", tier: tierSlow, packages: []string{"test/install"}, tests: []string{"TestTheRPMGoesIntoAnEmptyRoot"}, timeout: 5 * time.Minute,
			prepare: []string{"package", "ARCHS=" + runtime.GOARCH},
			inputs:  slices.Concat(modules, []string{"Makefile", "packaging", "tools/package", "test/install"}),
		},
	}
}

func classSuites() []suite {
	return []suite{
		{name: "vm-install", tier: tierFull, packages: []string{"test/hosts"}, tests: []string{"TestVMInstallsFromISO"}, weight: 2 * emulationWeight, timeout: 20 * time.Minute},
		{
			name: "vm-cluster", tier: tierFull, packages: []string{"test/hosts"}, weight: 2 * emulationWeight, timeout: 15 * time.Minute,
			tests: []string{"TestSavedImageSurvivesFailover", "TestVMOnAReleasedNode"},
		},
		{name: "class", tier: tierFull, packages: []string{"test/console"}, tests: []string{"TestClass"}, weight: 2 * emulationWeight, timeout: 30 * time.Minute},
	}
}

func productionSuites() []suite {
	return []suite{
		{
			name: "chart", tier: tierSlow, packages: []string{"test/kubernetes"}, timeout: 5 * time.Minute, prepare: []string{"chart-tools"},
			inputs: []string{"packaging/chart", "test/kubernetes", "docs/reference/events-metrics.md", "docs/reference/config.md", "internal/cli/version.go"},
		},
		{
			name: "kubernetes", tier: tierFull, packages: []string{"test/kubernetes"}, tests: []string{"TestKubernetes"}, weight: 2 * emulationWeight,
			timeout: 40 * time.Minute, prepare: []string{"kubernetes-tools"},
		},
		{name: "image-bucket", tier: tierFull, packages: []string{"test/hosts"}, tests: []string{"TestImagesInBucket"}, weight: 2 * emulationWeight, timeout: 10 * time.Minute},
		{
			name: "cgroup2-cluster", tier: tierFull, packages: []string{"test/hosts/cgroup2"}, tag: "emulated", tests: []string{"TestMatrixOnV2", "TestChaosOnV2"},
			weight: emulationWeight, timeout: 130 * time.Minute,
		},
		{name: "acme", tier: tierFull, packages: []string{"test/hosts"}, tests: []string{"TestPublicCertificate"}, weight: 2, timeout: 10 * time.Minute},
	}
}

func fullSuites() []suite {
	const emulated, whole = "emulated", 2 * emulationWeight
	return []suite{
		{
			name: "servers", tier: tierFull, packages: []string{"test/servers"}, tag: emulated, nested: "servers", weight: whole, timeout: 80 * time.Minute,
		},
		{
			name: "kernels", tier: tierFull, packages: []string{"internal/engine/qemu"}, tag: emulated, weight: whole, timeout: 40 * time.Minute,
			tests: []string{"TestEngine", "TestOrdinaryKernel", "TestHostUpdate"},
		},
		{name: "kvm", tier: tierFull, packages: []string{"test/kvm"}, tag: emulated, nested: "kvm", weight: emulationWeight, timeout: 30 * time.Minute},
		{name: "cloud-init", tier: tierFull, packages: []string{"internal/node/vmm/cloudinit"}, tag: emulated, tests: []string{"TestCloudInit"}, timeout: 15 * time.Minute},
		{name: "networks", tier: tierFull, packages: []string{"test/networks"}, tag: emulated, weight: whole, timeout: 30 * time.Minute},
		{
			name: "vms", tier: tierFull, packages: []string{"test/hosts"}, tag: emulated, weight: emulationWeight, timeout: 60 * time.Minute,
			tests: []string{"TestDebianImage", "TestNetworkOfVM", "TestClusterVMMoveFaults", "TestClusterVMNodeKilled"},
		},
		{
			name: "package-machine", tier: tierFull, packages: []string{"test/install"}, tag: emulated, weight: whole, timeout: 30 * time.Minute,
			tests:   []string{"TestThePackageOnACleanMachine", "TestInstallUnderSystemd", "TestSandboxOnArm64"},
			prepare: []string{"machines", "package"},
		},
		{
			name: "go-install-cgo", tier: tierFull, packages: []string{"test/install"}, tag: emulated, tests: []string{"TestGoInstallWithCgo"},
			weight: whole, timeout: 40 * time.Minute,
		},
		{
			name: "manual", tier: tierFull, packages: []string{"test/hosts/systemd"}, tests: []string{"TestManual", "TestRestoreOnANewHost", "TestClusterTutorial", "TestInstallRunsNFSServer"},
			weight: emulationWeight, timeout: 45 * time.Minute, prepare: []string{"package", "ARCHS=" + runtime.GOARCH},
		},
		{
			name: "failover-faults", tier: tierFull, packages: []string{"test/hosts", "test/chaos"}, weight: whole, timeout: 30 * time.Minute,
			tests: []string{
				"TestChaosWithThreeServers", "TestFailoverWithOtherFeatures", "TestFiveServers", "TestLeaderWithAStalledDisk", "TestCARotationWithFailover",
				"TestTermsLeakNothing", "TestReleasedClusterGrows", "TestServersWithChangingAddresses", "TestJoinerThatDies", "TestRecoverOnALearner",
				"TestLeaderWithAClosedPort", "TestBackupsOfThreeServers", "TestWokenLeaderDropsAbandonedWrites",
			},
		},
		{
			name: "failover", tier: tierFull, packages: []string{"test/hosts"}, weight: whole, timeout: 15 * time.Minute,
			tests: []string{
				"TestLostQuorum", "TestDroppedServersFormNoCluster", "TestServersJoinAndLeave", "TestLaunchedServers", "TestLaunchedClusterGrows",
				"TestNoRequestFailsInAHandover", "TestRemovedServer", "TestRestoreBesideTheOldLeader",
			},
		},
		{
			name: "install-servers", tier: tierFull, packages: []string{"test/hosts/systemd"}, weight: whole, timeout: 30 * time.Minute,
			tests: []string{"TestInstallSeveralServers", "TestInstallPromotesNodes", "TestInstallGrowsReleasedCluster", "TestInstallReplacesNode", "TestInstallSurvivesFailures"},
		},
		{name: "vm-tutorial", tier: tierFull, packages: []string{"test/e2e"}, tests: []string{"TestVMTutorial"}, weight: emulationWeight, timeout: 50 * time.Minute},
		{name: "egress", tier: tierFull, packages: []string{"test/hosts/matrix"}, tests: []string{"TestVMOutboundRules", "TestEgressAfterFailover"}, weight: whole, timeout: 15 * time.Minute},
		{name: "gvisor-update", tier: tierFull, packages: []string{"test/hosts"}, tests: []string{"TestGVisorUpdate"}, weight: whole, timeout: 60 * time.Minute},
		{
			name: "upgrade", tier: tierFull, packages: []string{"test/hosts", "test/hosts/systemd"}, weight: 2, timeout: 20 * time.Minute,
			tests: []string{
				"TestRolloutOnOneHost", "TestRolloutOfACluster", "TestRolloutNoticesLostSandbox", "TestRolloutSkipsHosts", "TestRolloutOfUnits",
				"TestInstallRollsBack", "TestInstallRollsBackUnits", "TestUpgradeFinish", "TestDowngrade",
			},
		},
		{name: "bootstrap", tier: tierFull, packages: []string{"internal/image"}, tag: "hosts", tests: []string{"TestRealBootstrap"}, timeout: 20 * time.Minute},
	}
}

// limitSuites take sandboxes and clients to their limits.
func limitSuites() []suite {
	return []suite{
		{name: "million-files", tier: tierFull, packages: []string{"test/hosts/matrix"}, tests: []string{"TestMillionFiles"}, weight: 2 * emulationWeight, timeout: 60 * time.Minute},
		{name: "hoarding", tier: tierFull, packages: []string{"internal/engine/gvisor"}, tests: []string{"TestHoardingOfSmallObjects"}, timeout: 15 * time.Minute},
		{name: "transfers", tier: tierFull, packages: []string{"test/hosts"}, tests: []string{"TestTransfersSendOnlyChanges"}, weight: 2 * emulationWeight, timeout: 20 * time.Minute},
		{name: "idle", tier: tierFull, packages: []string{"test/hosts"}, tests: []string{"TestIdleClients"}, timeout: 20 * time.Minute},
	}
}

// priority orders the suite's tests: long ones start first, and those that run alone last.
func (s suite) priority(t testFunc) int {
	if slices.Contains(s.alone, t.name) {
		return -2
	}
	return slices.Index(s.first, t.name)
}

// compiles reports whether the suite's build includes the test.
func (s suite) compiles(t testFunc) bool {
	return t.builtWith(s.tag) && slices.ContainsFunc(s.packages, func(pattern string) bool {
		parent, recursive := strings.CutSuffix(pattern, "/...")
		return t.pkg == parent || recursive && strings.HasPrefix(t.pkg, parent+"/")
	})
}

// names reports whether the suite lists the test by name.
func (s suite) names(t testFunc) bool { return s.compiles(t) && slices.Contains(s.tests, t.name) }

// runs reports whether the suite runs the test directly.
func (s suite) runs(all []suite, t testFunc) bool {
	if len(s.tests) > 0 {
		return s.names(t)
	}
	return s.compiles(t) && !slices.ContainsFunc(all, func(other suite) bool { return other.names(t) })
}

// suitesOf returns the suites that run the test, directly or inside a VM.
func suitesOf(all []suite, t testFunc) []suite {
	return slices.DeleteFunc(slices.Clone(all), func(s suite) bool {
		nested := s.nested != "" && t.builtWith(s.nested) && !t.builtWith("")
		return !nested && !s.runs(all, t)
	})
}

func suiteNames(list []suite) string {
	names := make([]string, len(list))
	for i, s := range list {
		names[i] = s.name
	}
	return strings.Join(names, ", ")
}
