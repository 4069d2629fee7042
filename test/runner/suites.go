package main

import (
	"runtime"
	"time"
)

const (
	// oneCPU is the weight of a test that keeps a CPU busy, as an emulated VM does.
	oneCPU  = 2
	twoCPUs = 2 * oneCPU

	// emulated is the build tag of most tests that boot a distribution.
	emulated = "emulated"
	// hostTimeout limits an ordinary test of real daemons.
	hostTimeout = 10 * time.Minute
)

func suites() []suite {
	return []suite{
		{"unit", "single packages, and the simulated cluster", unitParts()},
		{"engines", "gVisor, QEMU and containers, also on cgroup v2 and with KVM", engineParts()},
		{"linux", "differences from Linux, and programs in a terminal", linuxParts()},
		{"console", "the web console in a browser, and single sign-on", consoleParts()},
		{"sdk", "E2B's SDKs and CLI, MCP, and the built-in templates", sdkParts()},
		{"frameworks", "the E2B adapters of agent frameworks from npm and PyPI", frameworkParts()},
		{"cluster", "joins, drains, failover, certificates and chaos", clusterParts()},
		{"sandboxes", "lifecycle, builds, limits and the feature matrix", sandboxParts()},
		{"vms", "VMs, their images and workshops", vmParts()},
		{"networks", "sandbox networks and outbound rules", networkParts()},
		{"storage", "volumes, the storage image, buckets and backups", storageParts()},
		{"install", "packages, systemd, the SSH installer and the operation guides", installParts()},
		{"kubernetes", "the Helm chart and the Kubernetes guide", kubernetesParts()},
		{"upgrade", "data, hosts and clients of the releases; rollouts", upgradeParts()},
	}
}

// hosts returns patterns for the files of test/hosts that have one of the prefixes.
func hosts(prefixes ...string) (patterns []string) {
	for _, prefix := range prefixes {
		patterns = append(patterns, "test/hosts/"+prefix+"*")
	}
	return patterns
}

// packages returns a part that runs the tests of whole packages.
func packages(t tier, paths ...string) part {
	return part{tier: t, paths: paths, batch: true, weight: oneCPU, timeout: 15 * time.Minute}
}

// smoke returns a part of `make test` that runs the real product.
func smoke(dir string, tests ...string) part {
	return part{tier: tierQuick, paths: []string{dir}, tests: tests, timeout: 15 * time.Minute}
}

func unitParts() []part {
	return []part{
		packages(tierQuick, "client", "cmd/...", "docs", "internal/...", "internal/daemon/config", "packaging/...", "test/harness", "test/sim"),
		packages(tierIntegration,
			// These run for long, or need programs that `make test` does not install.
			"internal/engine/container", "internal/engine/gvisor/...", "internal/engine/qemu", "internal/image", "internal/image/erofs", "internal/node/agent",
			"internal/node/egress", "internal/node/guestnet", "internal/node/vmm", "internal/node/volume/...", "internal/rpc/link", "internal/server/store", "test/runner",
			// These saturate the CPUs.
			"internal/engine/cgroup", "internal/engine/cpusched",
			// Each of these links most of the product.
			"internal/cli/...", "internal/daemon/...", "internal/installer/...",
			// Each of these links etcd for two or three tests.
			"internal/server/documents", "internal/server/utilization", "internal/server/watch",
			// Each of these compiles most of the server again.
			"internal/server/iam/users", "internal/server/imagecache", "internal/server/injection", "internal/server/migration", "internal/server/networks", "internal/server/projects",
		),
		{ // it measures shares of CPU time
			tier: tierIntegration, paths: []string{"internal/engine/cgroup"}, tests: []string{"TestSharesOfBusyGuests"}, alone: []string{"TestSharesOfBusyGuests"},
			timeout: hostTimeout,
		},
		{ // these try every field of every route
			tier: tierIntegration, paths: []string{"internal/server/api"}, tests: []string{"TestEveryNumberHasAMaximum", "TestEveryNumberIsDescribed"},
			timeout: 15 * time.Minute,
		},
	}
}

func engineParts() []part {
	return []part{
		smoke("internal/engine/gvisor", "TestEngine"),
		{
			tier: tierSlow, paths: []string{"test/hosts/cgroup2"}, nested: "cgroup2", weight: twoCPUs, timeout: 65 * time.Minute,
			inputs: []string{"go.mod", "go.sum", "internal/engine", "test/emulator", "test/hosts/cgroup2"},
		},
		{
			tier: tierFull, paths: []string{"internal/engine/qemu"}, tag: emulated, weight: twoCPUs, timeout: 40 * time.Minute,
			tests: []string{"TestEngine", "TestOrdinaryKernel", "TestHostUpdate"},
		},
		{tier: tierIntegration, paths: hosts("container_", "gpu_"), timeout: hostTimeout},
		{
			tier: tierFull, paths: []string{"internal/engine/container", "test/hosts/cgroup2"}, tag: emulated, weight: twoCPUs, timeout: 70 * time.Minute,
			tests: []string{"TestThousandCycles", "TestContainersOnV2", "TestContainersUnderAppArmor"},
		},
		{
			tier: tierFull, paths: []string{"test/kvm", "test/hosts/cgroup2/cluster_*"}, tag: emulated, nested: "kvm",
			weight: oneCPU, timeout: 130 * time.Minute,
		},
	}
}

func linuxParts() []part {
	return []part{
		{tier: tierIntegration, paths: hosts("linux/"), weight: oneCPU, timeout: hostTimeout},
		{
			tier: tierSlow, paths: []string{"test/hosts/linux"}, tests: []string{"TestDifferencesOfQEMU", "TestFilesArriveWholeOnQEMU"}, weight: oneCPU, timeout: 30 * time.Minute,
			inputs: []string{"docs/reference/linux-differences.md", "internal/engine/qemu", "test/hosts/linux", "test/linuxprobe", "test/treeprobe"},
		},
	}
}

func consoleParts() []part {
	return []part{
		{tier: tierIntegration, paths: []string{"test/console", "test/oidc"}, weight: oneCPU, timeout: 15 * time.Minute},
		{tier: tierFull, paths: []string{"test/console"}, tests: []string{"TestClass"}, weight: twoCPUs, timeout: 30 * time.Minute},
	}
}

func sdkParts() []part {
	return []part{
		{ // first, because other smoke tests wait for its bootstrap of Debian
			tier: tierQuick, paths: []string{"test/e2e"}, tests: []string{"TestSandboxTutorial"}, first: []string{"TestSandboxTutorial"},
			weight: oneCPU, timeout: 15 * time.Minute,
		},
		{tier: tierIntegration, paths: []string{"test/e2e"}, weight: oneCPU, timeout: 15 * time.Minute},
		{
			tier: tierSlow, paths: []string{"test/e2e/environment_*"}, weight: oneCPU, timeout: 25 * time.Minute,
			inputs: []string{"internal/daemon/bootstrap.go", "internal/image", "internal/node/builder", "internal/server/templates", "test/e2e/environment*"},
		},
		{tier: tierFull, paths: []string{"test/e2e"}, tests: []string{"TestSDKOnContainers"}, weight: twoCPUs, timeout: 20 * time.Minute},
		{tier: tierFull, paths: []string{"test/e2e/builtin_*"}, weight: twoCPUs, timeout: 90 * time.Minute},
	}
}

func frameworkParts() []part {
	return []part{{
		tier: tierSlow, paths: []string{"test/e2e/frameworks_*"}, weight: oneCPU, timeout: 90 * time.Minute,
		inputs: []string{
			"docs/how-to/frameworks.md", "docs/how-to/report-on-a-job.md", "examples/README.md", "examples/compose", "examples/harbor", "examples/inspect",
			"internal/core/adapters", "internal/guest", "internal/node/builder", "internal/proxy", "internal/server/api/e2b", "internal/server/templates",
			"test/e2e/frameworks*", "test/e2e/testdata/compose", "test/python",
		},
	}}
}

func clusterParts() []part {
	return []part{
		smoke("test/hosts", "TestClusterJoin", "TestClusterDrain"),
		{
			tier: tierIntegration, paths: append(hosts("cluster_", "fleet_", "http_proxy_", "launch_", "roles_", "servers_"), "test/chaos"), timeout: hostTimeout,
			first: []string{"TestChaos", "TestCertificatesAreRenewed", "TestLaunch", "TestLaunchedAgain"}, alone: []string{"TestFailover", "TestJob"},
		},
		{tier: tierFull, paths: []string{"test/chaos"}, tests: []string{"TestWholeJob", "TestJobWithPowerLoss"}, weight: twoCPUs, timeout: 2 * time.Hour},
		{
			tier: tierFull, paths: []string{"test/hosts", "test/chaos"}, weight: twoCPUs, timeout: 30 * time.Minute,
			tests: []string{
				"TestChaosOfContainers", "TestChaosWithThreeServers", "TestFailoverWithOtherFeatures", "TestFiveServers", "TestLeaderWithAStalledDisk", "TestCARotationWithFailover",
				"TestTermsLeakNothing", "TestServersWithChangingAddresses", "TestJoinerThatDies", "TestRecoverOnALearner", "TestLeaderWithAClosedPort",
				"TestBackupsOfThreeServers", "TestWokenLeaderDropsAbandonedWrites", "TestLostQuorum", "TestDroppedServersFormNoCluster",
				"TestServersJoinAndLeave", "TestLaunchedServers", "TestLaunchedClusterGrows", "TestNoRequestFailsInAHandover", "TestRemovedServer",
				"TestRestoreBesideTheOldLeader", "TestPublicCertificate", "TestServerRepair", "TestLaunchWithoutHost1", "TestNewClusterChoosesOverlayRange",
			},
		},
	}
}

func sandboxParts() []part {
	return []part{
		smoke("test/hosts", "TestPauseWriteResume", "TestResidentSandbox", "TestRestartKeepsSandboxes"),
		{
			tier: tierIntegration, paths: []string{"test/hosts/..."}, timeout: hostTimeout,
			first: []string{"TestStorm", "TestMatrix"}, alone: []string{"TestCrowdWakes"},
		},
		{tier: tierFull, paths: []string{"test/hosts/ssh"}, tests: []string{"TestSSHOnQEMU", "TestSSHWithTheOldestAgent"}, weight: twoCPUs, timeout: 25 * time.Minute},
		{tier: tierFull, paths: []string{"test/hosts/matrix"}, tests: []string{"TestMillionFiles"}, weight: twoCPUs, timeout: time.Hour},
		{
			tier: tierFull, paths: []string{"test/hosts", "internal/engine/gvisor", "internal/image"}, tag: "hosts", timeout: 20 * time.Minute,
			tests: []string{"TestIdleClients", "TestHoardingOfSmallObjects", "TestRealBootstrap", "TestTooManyThreadsIsAnError"},
		},
	}
}

func vmParts() []part {
	return []part{
		smoke("test/hosts", "TestVM"),
		{tier: tierIntegration, paths: hosts("vm_", "workshop_"), first: []string{"TestWorkshopOfVMs"}, timeout: hostTimeout},
		{
			tier: tierSlow, paths: []string{"test/hosts", "test/e2e"}, weight: oneCPU, timeout: 20 * time.Minute,
			tests: []string{"TestVMLinux", "TestVMInside", "TestVMCredential", "TestVMWithoutAgent", "TestSandboxInMachine", "TestSDKKernel", "TestVMCycles"},
			inputs: []string{
				"go.mod", "go.sum", "cmd/cloister-guest", "internal/cli/guestcmd", "internal/cli/vms", "internal/engine", "internal/guest",
				"internal/node/guestnet", "internal/node/vmm", "internal/server/vms", "test/e2e/kernel*", "test/e2e/package-lock.json",
				"test/emulator", "test/harness", "test/hosts/kernel_test.go", "test/hosts/vm_*",
			},
		},
		{
			tier: tierFull, paths: []string{"test/hosts", "test/e2e", "internal/node/vmm/cloudinit"}, tag: emulated, weight: twoCPUs, timeout: time.Hour,
			tests: []string{
				"TestDebianImage", "TestClusterVMMoveFaults", "TestClusterVMNodeKilled", "TestVMInstallsFromISO", "TestSavedImageSurvivesFailover",
				"TestVMTutorial", "TestCloudInit",
			},
		},
	}
}

func networkParts() []part {
	return []part{
		{tier: tierIntegration, paths: hosts("forwarding_", "network_", "isolation_"), timeout: hostTimeout},
		{tier: tierFull, paths: append(hosts("network_vm_", "matrix/egress_slow_"), "test/networks"), tag: emulated, weight: twoCPUs, timeout: time.Hour},
	}
}

func storageParts() []part {
	return []part{
		{
			tier: tierIntegration, paths: hosts("backup_", "cluster_bucket_", "cluster_volume_", "storage_", "volumes/"),
			first: []string{"TestDrivers"}, timeout: hostTimeout,
		},
		{
			tier: tierFull, paths: append(hosts("image_bucket_", "transfer_"), "test/servers"), tag: emulated, nested: "servers",
			weight: twoCPUs, timeout: 80 * time.Minute,
		},
		{tier: tierFull, paths: []string{"internal/node/volume/nfsserver/ganesha_*"}, tag: "hosts", timeout: hostTimeout},
		{tier: tierFull, paths: []string{"test/hosts"}, tests: []string{"TestImageSetOnQEMU"}, weight: oneCPU, timeout: hostTimeout},
		{tier: tierFull, paths: []string{"test/powercut"}, weight: twoCPUs, timeout: 2 * time.Hour},
	}
}

func installParts() []part {
	return []part{
		{tier: tierIntegration, paths: hosts("bundle_", "env_file_", "install_", "systemd/"), timeout: hostTimeout},
		{
			tier: tierSlow, paths: []string{"test/install"}, weight: oneCPU, timeout: 20 * time.Minute, prepare: []string{"package", "ARCHS=" + runtime.GOARCH},
			inputs: []string{
				"go.mod", "go.sum", "Makefile", "cmd", "internal/daemon/selfbuild", "internal/engine", "internal/guest", "internal/server/console",
				"packaging", "test/install", "tools/package",
			},
		},
		{
			tier: tierFull, paths: []string{"test/hosts/systemd"}, weight: twoCPUs, timeout: 45 * time.Minute, prepare: []string{"package", "ARCHS=" + runtime.GOARCH},
			tests: []string{
				"TestManual", "TestRestoreOnANewHost", "TestClusterTutorial", "TestInstallRunsNFSServer", "TestInstallSeveralServers",
				"TestInstallPromotesNodes", "TestInstallReplacesNode", "TestInstallSurvivesFailures",
			},
		},
		{
			tier: tierFull, paths: []string{"test/e2e"}, tests: []string{"TestTutorialOnDebian13"}, tag: emulated, weight: twoCPUs, timeout: time.Hour,
			prepare: []string{"package", "ARCHS=" + runtime.GOARCH},
		},
		{tier: tierFull, paths: []string{"test/install/release_*"}, weight: twoCPUs, timeout: time.Hour},
		{ // last, because `make package` deletes the packages of other architectures
			tier: tierFull, paths: []string{"test/install"}, tag: emulated, weight: twoCPUs, timeout: 40 * time.Minute, prepare: []string{"machines", "package"},
			tests: []string{
				"TestThePackageOnACleanMachine", "TestInstallUnderSystemd", "TestBurstUnderSystemd", "TestSandboxOnArm64", "TestPointerAuthOnArm64",
				"TestGoInstallWithCgo",
			},
		},
	}
}

func kubernetesParts() []part {
	return []part{
		{
			tier: tierSlow, paths: []string{"test/kubernetes"}, timeout: 5 * time.Minute, prepare: []string{"chart-tools"},
			inputs: []string{"packaging/chart", "test/kubernetes", "docs/reference/events-metrics.md", "docs/reference/config.md", "internal/cli/version.go"},
		},
		{
			tier: tierFull, paths: []string{"test/kubernetes"}, tests: []string{"TestKubernetes"}, weight: twoCPUs, timeout: 40 * time.Minute,
			prepare: []string{"kubernetes-tools"},
		},
	}
}

// upgradeParts have long timeouts, because the first test on a host builds the releases. Only the full tier may use those
// before the last.
func upgradeParts() []part {
	return []part{
		{tier: tierIntegration, paths: hosts("upgrade_", "cluster_upgrade_", "reload_"), weight: oneCPU, timeout: 25 * time.Minute},
		{
			tier: tierSlow, paths: []string{"test/compat"}, weight: oneCPU, timeout: 30 * time.Minute,
			inputs: []string{
				"go.mod", "go.sum", "client", "internal/core", "internal/daemon", "internal/guest", "internal/image", "internal/node", "internal/proxy",
				"internal/server", "proto", "test/compat", "test/harness/released.go",
			},
		},
		{
			tier: tierFull, paths: []string{"test/hosts", "test/hosts/systemd"}, weight: twoCPUs, timeout: time.Hour,
			tests: []string{
				"TestRolloutOnOneHost", "TestRolloutOfACluster", "TestRolloutNoticesLostSandbox", "TestRolloutSkipsHosts", "TestRolloutOfUnits",
				"TestInstallRollsBack", "TestInstallRollsBackUnits", "TestGVisorUpdate",
				"TestReleasedClusterGrows", "TestInstallGrowsReleasedCluster", "TestRolloutSurvivesPowerLoss",
				"TestOlderDataOpens", "TestOlderObjectsOpen", "TestOlderClustersOpen",
				"TestReleasedSandboxesFollowNameServers", "TestLeanBinaryStrandsNothing",
			},
		},
	}
}
