package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Indexes of fields in /proc/PID/stat.
const (
	statName = iota + 1
	statState
	statParent
	statGroup
	statSession
	statTTY
	statForeground
	statNice = 18
)

func procFile(pid int, name string) string {
	return string(must(os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, name))))
}

func statOf(pid int) []string { return strings.Fields(procFile(pid, "stat")) }

func statusOf(pid int) map[string]string { return table(procFile(pid, "status")) }

// table maps the first word of each line to the others.
func table(text string) map[string]string {
	rows := map[string]string{}
	for line := range strings.Lines(text) {
		if words := strings.Fields(line); len(words) > 0 {
			rows[strings.TrimSuffix(words[0], ":")] = strings.Join(words[1:], " ")
		}
	}
	return rows
}

// hasRows returns a probe that names the rows that a file lacks.
func hasRows(file, names string) func() {
	return func() {
		text, err := os.ReadFile("/proc/" + file)
		report(err)
		for name := range strings.FieldsSeq(names) {
			if _, ok := table(string(text))[name]; !ok {
				report("no", name)
			}
		}
	}
}

func procProbes() probes {
	return probes{
		"meminfo":       hasRows("meminfo", "MemTotal MemFree MemAvailable Buffers Cached Active Inactive SwapTotal SwapFree Shmem"),
		"kernel-memory": hasRows("meminfo", "Slab Committed_AS"),
		"vmstat":        hasRows("vmstat", "pgpgin pgpgout pswpin pswpout"),
		"diskstats":     hasRows("diskstats", ""),
		"stat":          hasRows("stat", "cpu cpu0 intr ctxt btime processes procs_running procs_blocked"),
		"cpuinfo":       hasRows("cpuinfo", "processor"),
		"net":           hasRows("net/dev", "lo"),
		"status":        hasRows("self/status", "Name State Tgid Pid PPid TracerPid Uid Gid Groups VmSize VmHWM VmRSS VmData Threads SigBlk SigIgn SigCgt CapEff"),
		"status-extras": hasRows("self/status", "Umask VmPeak RssAnon Cpus_allowed_list"),
		"fdinfo":        hasRows("self/fdinfo/0", "pos flags mnt_id"),
		"locks":         hasRows("locks", ""),
		"process":       describeProcess,
		"statx": func() {
			var st unix.Statx_t
			report(unix.Statx(unix.AT_FDCWD, "/proc", 0, unix.STATX_BASIC_STATS, &st), st.Mask&unix.STATX_BASIC_STATS)
		},
		"core-filter": func() {
			report(must(strconv.ParseUint(strings.TrimSpace(procFile(os.Getpid(), "coredump_filter")), 16, 32)) & 3)
		},
		"mount": func() {
			check(os.Mkdir("proc", 0o700))
			report(unix.Mount("probe", "proc", "proc", 0, ""), errorOf(os.ReadFile("proc/vmstat")), unix.Unmount("proc", unix.MNT_DETACH))
		},
		"counters": func() {
			rows := table(string(must(os.ReadFile("/proc/stat"))))
			report(rows["ctxt"] != "0", rows["processes"] != "0", usage().Minflt > 0)
		},
		"shapes": func() {
			for _, name := range []string{"uptime", "loadavg", "self/stat", "self/statm", "sys/kernel/pid_max", "sys/kernel/osrelease", "sys/kernel/random/boot_id"} {
				text, err := os.ReadFile("/proc/" + name)
				report(len(strings.Fields(string(text))), err)
			}
		},
		"deleted": func() {
			link := fmt.Sprint("/proc/self/fd/", create("f"))
			check(os.Remove("f"))
			report(strings.TrimPrefix(must(os.Readlink(link)), must(unix.Getwd())))
			report(os.ReadFile(link))
		},
	}
}

// describeProcess reads what ps shows.
func describeProcess() {
	t := ownTerminal(flags{})
	pid := start(t.inForeground(), t.replica, "cat", "-")
	write(t.master, "\n")
	for range len("\r\n\r\n") { // the echo, and the copy
		must(read(t.master, 1))
	}
	await(func() bool { return statOf(pid)[statState] == "S" })
	s, self := statOf(pid), strconv.Itoa(os.Getpid())
	report(s[statName], s[statParent] == self, s[statSession] == self, s[statGroup] == s[0], s[statForeground] == s[0])
	report(s[statTTY] == strconv.FormatUint(stat(t.path()).Rdev, 10), []byte(procFile(pid, "cmdline")), statusOf(pid)["Threads"])
	stop(pid)
	report(statusOf(pid)["State"])
	kill(pid)
	await(func() bool { return statOf(pid)[statState] == "Z" })
	report([]byte(procFile(pid, "cmdline")))
}
