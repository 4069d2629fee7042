package private

import (
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/abi/sentry"
	"gvisor.dev/gvisor/pkg/atomicbitops"
	"gvisor.dev/gvisor/pkg/control/server"
	"gvisor.dev/gvisor/pkg/fd"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/pgalloc"
	"gvisor.dev/gvisor/pkg/sentry/platform"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
	"gvisor.dev/gvisor/pkg/sync"
	"gvisor.dev/gvisor/pkg/urpc"
	"gvisor.dev/gvisor/runsc/boot/sentryapi"
	"gvisor.dev/gvisor/runsc/specutils"
)

const (
	loader        = "runsc/boot.Loader"
	memoryManager = "pkg/sentry/mm.MemoryManager"
	memoryFile    = "pkg/sentry/pgalloc.MemoryFile"
	timekeeper    = "pkg/sentry/kernel.Timekeeper"
)

// The loader.
//
//nolint:gochecknoglobals // declarations
var (
	LoaderKernel        = field[*kernel.Kernel](loader, "k")
	LoaderFirstProcess  = field[kernel.CreateProcessArgs](loader, "root.procArgs")
	LoaderMountConfs    = field[[]specutils.GoferMountConf](loader, "root.goferMountConfs")
	LoaderMountFiles    = field[[]*fd.FD](loader, "root.goferFDs")
	LoaderContainerName = field[string](loader, "root.containerName")
	LoaderMountHints    = field[*sentryapi.PodMountHints](loader, "mountHints")
	LoaderController    = opaque(loader, "ctrl", "*controller")

	ControlCalls = field[atomic.Pointer[urpc.Server]]("pkg/control/server.Server", "server")
	CallsMu      = field[sync.Mutex]("pkg/urpc.Server", "mu")
	CallsByName  = opaque("pkg/urpc.Server", "methods", "map[string]registeredMethod")

	ControllerServer   = field[*server.Server]("runsc/boot.controller", "srv")
	ControllerManager  = opaque("runsc/boot.controller", "manager", "*containerManager")
	ManagerStartResult = field[chan error]("runsc/boot.containerManager", "startResultChan")
	ManagerRestorer    = opaque("runsc/boot.containerManager", "restorer", "*restorer")
	RestorerMemory     = field[*pgalloc.MemoryFile]("runsc/boot.restorer", "mainMF")
)

// The kernel and its memory.
//
//nolint:gochecknoglobals // declarations
var (
	SyscallLookup   = field[[sentry.MaxSyscallNum + 1]kernel.SyscallFn]("pkg/sentry/kernel.SyscallTable", "lookup")
	TaskFSContext   = field[atomic.Pointer[kernel.FSContext]]("pkg/sentry/kernel.Task", "fsContext")
	TaskWork        = field[[]kernel.TaskWorker]("pkg/sentry/kernel.Task", "taskWork")
	TaskWorkCount   = field[atomicbitops.Int32]("pkg/sentry/kernel.Task", "taskWorkCount")
	TimekeeperMu    = field[sync.Mutex](timekeeper, "updateMu")
	TimekeeperState = field[atomicbitops.Int32](timekeeper, "updaterState")

	CgroupMounts   = field[map[string]*kernel.CgroupMount]("pkg/sentry/kernel.Kernel", "cgroupMountsMap")
	CgroupMountsMu = opaque("pkg/sentry/kernel.Kernel", "cgroupMountsMapMu", "cgroupMountsMutex")

	CgroupFileGroup      = opaque("pkg/sentry/fsimpl/cgroup2fs.cgroupInterfaceFile", "c", "*cgroup")
	CgroupHighController = opaque("pkg/sentry/fsimpl/cgroup2fs.memoryHigh", "m", "*memory")
	CgroupHighBytes      = field[atomicbitops.Int64]("pkg/sentry/fsimpl/cgroup2fs.memory", "highBytes")

	EpollMu        = field[sync.Mutex]("pkg/sentry/vfs.EpollInstance", "interestMu")
	EpollInterests = opaque("pkg/sentry/vfs.EpollInstance", "interest", "map[epollInterestKey]*epollInterest")
	EpollFile      = field[*vfs.FileDescription]("pkg/sentry/vfs.epollInterest", "key.file")
	EpollData      = field[[2]int32]("pkg/sentry/vfs.epollInterest", "userData")

	SpaceActiveMu   = opaque(memoryManager, "activeMu", "activeRWMutex")
	SpaceMetadataMu = opaque(memoryManager, "metadataMu", "metadataMutex")
	SpacePMAs       = opaque(memoryManager, "pmas", "pmaSet")
	SpaceUnpatched  = field[bool](memoryManager, "syscallPatchingDisabled")
	SpaceHost       = field[platform.AddressSpace](memoryManager, "as")

	MemoryMu        = opaque(memoryFile, "mu", "memoryFileMutex")
	MemoryAccounts  = opaque(memoryFile, "memAcct", "memAcctSet")
	MemoryCommitted = field[uint64](memoryFile, "knownCommittedBytes")
)
