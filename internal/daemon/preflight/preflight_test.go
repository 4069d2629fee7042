package preflight

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// TestPreflight runs all checks on the test host.
func TestPreflight(t *testing.T) {
	var lc net.ListenConfig
	ln, err := lc.Listen(t.Context(), "tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = ln.Close() }()
	dir := t.TempDir()
	findings := Run(t.Context(), Settings{
		DataDir:   filepath.Join(dir, "not", "there", "yet"),
		Listeners: []Listener{{"api-addr", "127.0.0.1:0"}, {"proxy-addr", ln.Addr().String()}},
		Range:     netip.MustParsePrefix("10.199.0.0/16"),
		Overlaps:  func() ([]Overlap, error) { return nil, nil },
		Resolvers: func() []netip.Addr { return []netip.Addr{netip.MustParseAddr("192.0.2.53")} },
	})
	seen := make(map[string]bool)
	for _, f := range findings {
		t.Logf("%-4s %s: %s [%s]", f.Level, f.Check, f.Detail, f.Remedy)
		seen[f.Check] = true
		if f.Check == "" || f.Detail == "" || (f.Level != LevelOK && f.Remedy == "") {
			t.Errorf("incomplete finding: %+v", f)
		}
	}
	for _, check := range []string{"kernel", "cgroups", "nftables", "namespaces", "disk space", "address range", "address api-addr", "clock"} {
		if !seen[check] {
			t.Errorf("no finding for check %q", check)
		}
	}
	if left, _ := os.ReadDir(dir); len(left) != 0 {
		t.Errorf("the checks left files behind: %v", left)
	}
}

func TestPreflightStopsOnCancel(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if got := Run(ctx, Settings{}); len(got) != 0 {
		t.Errorf("%d findings after the context was canceled", len(got))
	}
}

func TestFindHolder(t *testing.T) {
	var lc net.ListenConfig
	ln, err := lc.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = ln.Close() }()
	_, port, err := net.SplitHostPort(ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	got := findHolder("tcp", ln.Addr().String())
	if got.pid != os.Getpid() || !got.ours || got.name == "" {
		t.Errorf("holder of port %s: %+v, want this process, %d", port, got, os.Getpid())
	}
	if got := findHolder("tcp", ":1"); got.pid != 0 {
		t.Errorf("holder of a free port: %+v", got)
	}
	if got := findHolder("tcp", "192.0.2.1:"+port); got.pid != 0 {
		t.Errorf("holder of the same port at another address: %+v", got)
	}
}

func TestFindingAsJSON(t *testing.T) {
	got, err := json.Marshal(warn("a", "b", "c"))
	if err != nil {
		t.Fatal(err)
	}
	if want := `{"check":"a","level":"warn","detail":"b","remedy":"c"}`; string(got) != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestWorst(t *testing.T) {
	for _, tc := range []struct {
		in   []Finding
		want Level
	}{
		{nil, LevelOK},
		{[]Finding{ok("a", "b"), warn("a", "b", "c")}, LevelWarn},
		{[]Finding{fail("a", "b", "c"), warn("a", "b", "c")}, LevelFail},
	} {
		if got := Worst(tc.in); got != tc.want {
			t.Errorf("worst of %v: %s, want %s", tc.in, got, tc.want)
		}
	}
}

// want is the expected part of a finding.
type want struct {
	level Level
	text  string // part of detail or remedy
}

func checkFinding(t *testing.T, name string, got Finding, w want) {
	t.Helper()
	if got.Level != w.level || !strings.Contains(got.Detail+" | "+got.Remedy, w.text) {
		t.Errorf("%s: %+v, want level %s and %q", name, got, w.level, w.text)
	}
	if got.Level != LevelOK && got.Remedy == "" {
		t.Errorf("%s: no remedy: %+v", name, got)
	}
}

func TestEvalKernel(t *testing.T) {
	for _, tc := range []struct {
		release, arch string
		want          want
	}{
		{"6.1.0-13-amd64", "amd64", want{LevelOK, "6.1.0"}},
		{"5.4.0-150-generic", "arm64", want{LevelWarn, "5.10"}},
		{"4.18.0-553.el8", "amd64", want{LevelFail, "5.4"}},
		{"6.1.0", "riscv64", want{LevelFail, "amd64"}},
		{"strange", "amd64", want{LevelWarn, "strange"}},
	} {
		checkFinding(t, tc.release, evalKernel(tc.release, tc.arch), tc.want)
	}
}

func TestEvalHost(t *testing.T) {
	all := uint64(1)<<41 - 1
	for name, tc := range map[string]struct {
		got  Finding
		want want
	}{
		"machine":                {evalEnvironment(environmentFacts{release: "6.1.0"}), want{LevelOK, "not in a container"}},
		"docker, privileged":     {evalEnvironment(environmentFacts{dockerenv: true}), want{LevelWarn, "docker"}},
		"docker":                 {evalEnvironment(environmentFacts{dockerenv: true, procReadOnly: true}), want{LevelFail, "--privileged"}},
		"former container":       {evalEnvironment(environmentFacts{dockerenv: true, hostPIDs: true, root: "ext4"}), want{LevelOK, "not in a container"}},
		"container, --pid=host":  {evalEnvironment(environmentFacts{dockerenv: true, hostPIDs: true, root: "overlay"}), want{LevelWarn, "docker"}},
		"podman":                 {evalEnvironment(environmentFacts{containerenv: true}), want{LevelWarn, "podman"}},
		"nspawn":                 {evalEnvironment(environmentFacts{systemd: "systemd-nspawn"}), want{LevelWarn, "nspawn"}},
		"wsl":                    {evalEnvironment(environmentFacts{release: "5.15-microsoft-standard-WSL2"}), want{LevelWarn, "Windows"}},
		"root":                   {evalPrivileges(0, all, true), want{LevelOK, "root"}},
		"user":                   {evalPrivileges(1000, 0, true), want{LevelFail, "1000"}},
		"root without net admin": {evalPrivileges(0, all&^(1<<unix.CAP_NET_ADMIN), true), want{LevelFail, "CAP_NET_ADMIN"}},
		"capabilities unknown":   {evalPrivileges(0, 0, false), want{LevelWarn, "/proc"}},
		"namespaces":             {evalNamespaces(namespaceFacts{limit: 100}), want{LevelOK, "user"}},
		"user namespaces off":    {evalNamespaces(namespaceFacts{err: unix.ENOSPC, limit: 0}), want{LevelFail, "max_user_namespaces=65536"}},
		"namespaces used up":     {evalNamespaces(namespaceFacts{err: unix.ENOSPC, limit: 10}), want{LevelFail, "limit"}},
		"namespaces forbidden":   {evalNamespaces(namespaceFacts{err: unix.EPERM, limit: 10}), want{LevelFail, "AppArmor"}},
		"memory":                 {evalMemory(memoryFacts{16 << 30, 8 << 30}), want{LevelOK, "8 GiB"}},
		"little memory":          {evalMemory(memoryFacts{2 << 30, 1 << 30}), want{LevelWarn, "2 GiB"}},
		"low memory":             {evalMemory(memoryFacts{1 << 30, 100 << 20}), want{LevelFail, "100 MiB"}},
		"memory unknown":         {evalMemory(memoryFacts{}), want{LevelWarn, "/proc"}},
		"clock":                  {evalClock(0, nil), want{LevelOK, "synchronized"}},
		"clock alone":            {evalClock(clockUnsynchronized, nil), want{LevelOK, "chrony"}},
		"clock unknown":          {evalClock(0, unix.EPERM), want{LevelOK, "unknown"}},
		"tools":                  {evalTools(true), want{LevelOK, "installed"}},
		"no tools":               {evalTools(false), want{LevelWarn, "apt-get install -y debootstrap"}},
		"device":                 {evalDevice("/dev/kvm", nil), want{LevelOK, "present"}},
		"no device":              {evalDevice("/dev/kvm", unix.ENOENT), want{LevelOK, "absent"}},
		"forbidden device":       {evalDevice("/dev/kvm", unix.EACCES), want{LevelOK, "not usable"}},
	} {
		checkFinding(t, name, tc.got, tc.want)
	}
}

func TestEvalEngine(t *testing.T) {
	good := engineFacts{actions: "kill_process trap errno allow", ptraceScope: 1}
	for name, tc := range map[string]struct {
		change func(*engineFacts)
		check  int
		want   want
	}{
		"good trace":   {func(*engineFacts) {}, 0, want{LevelOK, "traced"}},
		"good seccomp": {func(*engineFacts) {}, 1, want{LevelOK, "actions"}},
		"good memory":  {func(*engineFacts) {}, 2, want{LevelOK, "memfd"}},
		"no ptrace":    {func(f *engineFacts) { f.traceErr = unix.EPERM }, 0, want{LevelFail, "CAP_SYS_PTRACE"}},
		"yama 3":       {func(f *engineFacts) { f.traceErr, f.ptraceScope = unix.EPERM, 3 }, 0, want{LevelFail, "reboot"}},
		"no seccomp":   {func(f *engineFacts) { f.actions = "" }, 1, want{LevelFail, "CONFIG_SECCOMP_FILTER"}},
		"no memfd":     {func(f *engineFacts) { f.memfdErr = unix.EACCES }, 2, want{LevelFail, "memfd_noexec"}},
		"overcommit":   {func(f *engineFacts) { f.overcommit = 2 }, 2, want{LevelWarn, "overcommit_memory=0"}},
	} {
		f := good
		tc.change(&f)
		checkFinding(t, name, evalEngine(f)[tc.check], tc.want)
	}
}

func TestEvalCgroups(t *testing.T) {
	all := []string{"cpu", "memory", "pids"}
	for name, tc := range map[string]struct {
		facts cgroupFacts
		want  want
	}{
		"v2":            {cgroupFacts{v2: append([]string{"io"}, all...), quota: true}, want{LevelOK, "v2"}},
		"v1":            {cgroupFacts{v1: all, quota: true}, want{LevelOK, "v1"}},
		"v1, empty v2":  {cgroupFacts{v1: all, v2: nil, quota: true}, want{LevelOK, "v1"}},
		"hybrid":        {cgroupFacts{v1: all, v2: []string{"io"}, quota: true}, want{LevelOK, "hybrid, controllers of v1"}},
		"none":          {cgroupFacts{}, want{LevelFail, "mount -t cgroup2"}},
		"no memory":     {cgroupFacts{v2: []string{"cpu", "pids"}, quota: true}, want{LevelFail, "cgroup_enable=memory"}},
		"no cpu, pids":  {cgroupFacts{v2: []string{"memory"}, quota: true}, want{LevelFail, "+cpu +pids"}},
		"read-only":     {cgroupFacts{v2: all, readOnly: "/sys/fs/cgroup", quota: true}, want{LevelFail, "--cgroupns=host"}},
		"v1, no quota":  {cgroupFacts{v1: all}, want{LevelWarn, "CONFIG_CFS_BANDWIDTH"}},
		"v1, no memory": {cgroupFacts{v1: []string{"cpu", "pids"}, quota: true}, want{LevelFail, "memory"}},
	} {
		checkFinding(t, name, evalCgroups(tc.facts), tc.want)
	}
}

func TestEvalLimits(t *testing.T) {
	roomy := limitFacts{
		openFiles: 1 << 20, processes: -1, pidMax: 1 << 22, threadsMax: 1 << 20, fileMax: 1 << 40,
		inotifyInstances: 128, inotifyWatches: 65536, conntrackMax: 262144, conntrack: 10, mapCount: 65530,
	}
	for _, f := range evalLimits(roomy, 1000) {
		checkFinding(t, "roomy", f, want{LevelOK, ""})
	}
	for name, tc := range map[string]struct {
		change func(*limitFacts)
		check  string
		want   want
	}{
		"files":          {func(f *limitFacts) { f.openFiles = 4096 }, "open files", want{LevelWarn, "LimitNOFILE=1048576"}},
		"pids":           {func(f *limitFacts) { f.pidMax = 32768 }, "process ids", want{LevelWarn, "kernel.pid_max=4194304"}},
		"threads":        {func(f *limitFacts) { f.threadsMax = 10000 }, "threads", want{LevelWarn, "60-cloister-threads-max.conf"}},
		"processes":      {func(f *limitFacts) { f.processes = 1000 }, "processes per user", want{LevelWarn, "LimitNPROC"}},
		"tracking":       {func(f *limitFacts) { f.conntrackMax = 8192 }, "connection tracking", want{LevelWarn, "=262144"}},
		"tracking full":  {func(f *limitFacts) { f.conntrack = 250000 }, "connection tracking", want{LevelWarn, "=1048576"}},
		"tracking later": {func(f *limitFacts) { f.conntrackMax = -1 }, "connection tracking", want{LevelOK, "first sandbox"}},
	} {
		facts := roomy
		tc.change(&facts)
		for _, f := range evalLimits(facts, 1000) {
			if f.Check == tc.check {
				checkFinding(t, name, f, tc.want)
			} else if f.Level != LevelOK {
				t.Errorf("%s: unexpected finding %+v", name, f)
			}
		}
	}
}

func TestEvalDisk(t *testing.T) {
	good := diskFacts{dir: "/var/lib", kind: "xfs", free: 100 << 30, total: 200 << 30, freeInodes: -1, fsync: time.Millisecond}
	for name, tc := range map[string]struct {
		change func(*diskFacts)
		check  string
		want   want
	}{
		"good":           {func(*diskFacts) {}, "disk space", want{LevelOK, "100 GiB free of 200 GiB"}},
		"small":          {func(f *diskFacts) { f.free = 5 << 30 }, "disk space", want{LevelWarn, "5 GiB"}},
		"full":           {func(f *diskFacts) { f.free = 1 << 30 }, "disk space", want{LevelFail, "--data-dir"}},
		"no inodes":      {func(f *diskFacts) { f.freeInodes = 5 }, "disk space", want{LevelFail, "5 free inodes"}},
		"no O_TMPFILE":   {func(f *diskFacts) { f.tmpfile = unix.EOPNOTSUPP }, "file system", want{LevelFail, "O_TMPFILE"}},
		"memory":         {func(f *diskFacts) { f.kind = "tmpfs" }, "file system", want{LevelWarn, "memory"}},
		"network":        {func(f *diskFacts) { f.kind = "nfs" }, "file system", want{LevelFail, "local disk"}},
		"container":      {func(f *diskFacts) { f.kind = "overlay" }, "file system", want{LevelWarn, "volume"}},
		"slow":           {func(f *diskFacts) { f.fsync = 25 * time.Millisecond }, "disk latency", want{LevelWarn, "25ms"}},
		"broken":         {func(f *diskFacts) { f.fsyncErr = unix.EIO }, "disk latency", want{LevelFail, "input/output"}},
		"read-only":      {func(f *diskFacts) { f.readOnly, f.err = true, unix.EROFS }, "disk", want{LevelFail, "read-only"}},
		"disk full":      {func(f *diskFacts) { f.free, f.err = 0, unix.ENOSPC }, "disk space", want{LevelFail, "free some space"}},
		"over quota":     {func(f *diskFacts) { f.err = unix.EDQUOT }, "disk space", want{LevelFail, "free some space"}},
		"full meanwhile": {func(f *diskFacts) { f.fsyncErr = unix.ENOSPC }, "disk latency", want{LevelFail, "free some space"}},
		"full, nameless": {func(f *diskFacts) { f.tmpfile = unix.ENOSPC }, "file system", want{LevelOK, "xfs"}},
		"no permission":  {func(f *diskFacts) { f.err = unix.EACCES }, "disk", want{LevelFail, "/data cannot be used"}},
	} {
		facts := good
		tc.change(&facts)
		found := false
		for _, f := range evalDisk("/data", facts) {
			if f.Check == tc.check {
				found = true
				checkFinding(t, name, f, tc.want)
			}
		}
		if !found {
			t.Errorf("%s: no finding for check %q", name, tc.check)
		}
	}
}

func TestNearestDir(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := nearestDir(filepath.Join(dir, "a", "b")); got != dir || err != nil {
		t.Errorf("nearestDir of a missing path: %s, %v, want %s", got, err, dir)
	}
	if _, err := nearestDir(file); err == nil {
		t.Error("nearestDir accepted a file")
	}
	if _, err := nearestDir(filepath.Join(file, "below")); err == nil {
		t.Error("nearestDir accepted a file as a parent directory")
	}
}

func TestEvalNetwork(t *testing.T) {
	busy := holder{pid: 42, name: "nginx"}
	api := Listener{"api-addr", "127.0.0.1:3000"}
	guests := netip.MustParsePrefix("10.64.0.0/16")
	for name, tc := range map[string]struct {
		got  Finding
		want want
	}{
		"works":            {evalNetwork(networkFacts{})[1], want{LevelOK, "work"}},
		"no veth":          {evalNetwork(networkFacts{link: unix.EOPNOTSUPP})[0], want{LevelFail, "modprobe veth"}},
		"no nftables":      {evalNetwork(networkFacts{table: unix.ENOENT})[1], want{LevelFail, "nf_tables"}},
		"no connlimit":     {evalNetwork(networkFacts{limit: unix.ENOENT})[1], want{LevelFail, "nft_connlimit"}},
		"no namespace":     {evalNetwork(networkFacts{space: unix.EPERM})[0], want{LevelFail, "root"}},
		"64 KiB pages":     {evalArm64(64<<10, false)[0], want{LevelFail, "64 KiB"}},
		"signed pointers":  {evalArm64(4<<10, true)[0], want{LevelWarn, "branch protection"}},
		"forwarding":       {evalForwarding(1, true, true, false), want{LevelOK, "on"}},
		"forwarding off":   {evalForwarding(0, true, true, false), want{LevelOK, "Cloister enables"}},
		"forwarding lost":  {evalForwarding(0, true, true, true), want{LevelFail, "sandboxes cannot reach"}},
		"forwarding fails": {evalForwarding(0, true, false, false), want{LevelFail, "sysctl -w"}},
		"free port":        {evalListener(api, listenerFacts{}), want{LevelOK, "free"}},
		"held port":        {evalListener(api, listenerFacts{unix.EADDRINUSE, busy}), want{LevelFail, "process 42 (nginx)"}},
		"own port":         {evalListener(api, listenerFacts{unix.EADDRINUSE, holder{7, "cloister", true}}), want{LevelOK, "itself, process 7"}},
		"unknown holder":   {evalListener(api, listenerFacts{err: unix.EADDRINUSE}), want{LevelFail, "--api-addr"}},
		"foreign address":  {evalListener(api, listenerFacts{err: unix.EADDRNOTAVAIL}), want{LevelFail, "not an address of this host"}},
		"low port":         {evalListener(api, listenerFacts{err: unix.EACCES}), want{LevelFail, "1023"}},
		"invalid address":  {evalListener(api, listenerFacts{err: &net.AddrError{Err: "missing port"}}), want{LevelFail, "host:port"}},
		"other trouble":    {evalListener(api, listenerFacts{err: errors.New("odd")}), want{LevelFail, "odd"}},
		"range":            {evalRange(guests, nil, nil)[0], want{LevelOK, "10.64.0.0/16"}},
		"range taken":      {evalRange(guests, []Overlap{{"interface", "docker0 overlaps", "choose"}}, nil)[0], want{LevelFail, "docker0"}},
		"route":            {evalRange(guests, []Overlap{{"route", "10.0.0.0/8 overlaps", "choose"}}, nil)[0], want{LevelWarn, "choose"}},
		"range unknown":    {evalRange(guests, nil, unix.EPERM)[0], want{LevelWarn, "root"}},
		"resolvers":        {evalResolvers([]netip.Addr{netip.MustParseAddr("1.1.1.1")}, "Amazon EC2"), want{LevelOK, "1.1.1.1"}},
		"VPC resolver":     {evalResolvers([]netip.Addr{netip.MustParseAddr("172.31.0.2")}, "Amazon EC2"), want{LevelWarn, "caching"}},
		"no resolvers":     {evalResolvers(nil, ""), want{LevelWarn, "set resolvers"}},
	} {
		checkFinding(t, name, tc.got, tc.want)
	}
}

func TestPlannedSandboxes(t *testing.T) {
	for total, want := range map[int64]int{0: 1, 2 << 30: 64, 24 << 30: 768, 1 << 40: 1000} {
		if got := plannedSandboxes(memoryFacts{total: total}); got != want {
			t.Errorf("%s: %s, want %d", types.FormatBytes(total), strconv.Itoa(got), want)
		}
	}
}

// TestUDPPortHolder finds the process that has bound a UDP port.
func TestUDPPortHolder(t *testing.T) {
	taken, err := new(net.ListenConfig).ListenPacket(t.Context(), "udp", ":0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = taken.Close() }()
	got := checkListeners(t.Context(), Settings{UDPListeners: []Listener{{"overlay-addr", taken.LocalAddr().String()}, {"overlay-addr", ":0"}}})
	if len(got) != 2 || !strings.Contains(got[0].Detail, "in use by Cloister itself") || !strings.Contains(got[1].Detail, "is free") {
		t.Errorf("findings for a port of this process and a free port: %+v", got)
	}
}

// TestMultiHostListeners checks that ports needed only in a multi-host cluster cause warnings.
func TestMultiHostListeners(t *testing.T) {
	got := checkListeners(t.Context(), Settings{MultiHostListeners: []Listener{{"cluster-addr", "192.0.2.1:3003"}, {"node-addr", "127.0.0.1:0"}}})
	if len(got) != 2 || got[0].Level != LevelWarn || !strings.Contains(got[0].Remedy, "--cluster-addr") || got[1].Level != LevelOK {
		t.Errorf("%+v", got)
	}
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	for addr, want := range map[string]Level{l.Addr().String(): LevelOK, "192.0.2.1:3003": LevelFail} {
		if got := CheckListeners(t.Context(), []Listener{{"cluster-addr", addr}}, os.Getpid()); got[0].Level != want {
			t.Errorf("with a running daemon: %+v; want %s", got, want)
		}
	}
}
