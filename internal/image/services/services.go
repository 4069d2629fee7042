// Package services finds the services that are enabled in an image, and derives shell commands that start them, or that wait for systemd to.
//
// The image is untrusted: the package only reads it, and the commands run in a sandbox. It has no state.
package services

import (
	_ "embed"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/image/tree"
)

const (
	maxServices = 256
	maxUnitSize = 64 << 10
	// forwardMergedSegments gives Docker's networks the largest MTU. A host merges TCP segments into packets of up to 64 KiB, and gVisor
	// drops those that exceed the MTU of the link to a container.
	forwardMergedSegments = "docker_mtu=65535; "
)

var (
	//go:embed docker.sh
	startDocker string
	//go:embed systemd-setup.sh
	setUpSystemd string
	//go:embed systemd-wait.sh
	awaitSystemd string
)

// SetUpSystemd returns the script that installs systemd in an image if necessary, and adapts it to a sandbox.
func SetUpSystemd() string { return recipe.UseSystemPath + setUpSystemd }

// For returns the services that a sandbox of an engine starts. env has the variables of its template.
func For(t *tree.Tree, engine types.Engine, env map[string]string) []Service {
	if recipe.UsesSystemd(env) && engine.UsesSentry() {
		return []Service{{Name: "systemd", Command: recipe.UseSystemPath + awaitSystemd}}
	}
	all := Find(t)
	for i := range all {
		if all[i].Name == "docker" && all[i].Command != "" && engine == types.EngineContainer {
			all[i].Command = "/usr/local/bin/cloister-guest no-docker &"
		}
		if all[i].Name == "docker" && all[i].Command != "" && engine.UsesSentry() {
			all[i].Command = forwardMergedSegments + all[i].Command
		}
		if all[i].Name != "docker" && all[i].Command != "" && recipe.StartsOnlyDocker(env) {
			all[i].Command, all[i].Skipped = "", "the template starts only Docker; set "+recipe.ServicesVariable+"=on to start all services"
		}
	}
	return all
}

// HasDocker reports whether an image has Docker's daemon.
func HasDocker(t *tree.Tree) bool {
	return t.Lookup("/usr/bin/dockerd") != nil || t.Lookup("/usr/sbin/dockerd") != nil
}

// Service is an enabled service.
type Service struct {
	Name string
	// Command starts the service as root and returns. If it is empty, Skipped is the reason.
	Command, Skipped string

	after []string
}

// RemovePIDFiles is a command that deletes the PID files of an earlier boot. Unlike on a host, /run is part of a sandbox's saved files.
const RemovePIDFiles = recipe.UseSystemPath + "rm -f /run/*.pid /run/*/*.pid /run/*/*/*.pid"

// Logged returns Command with its output in the service's log file. After a failure it prints the end of that file.
func (s Service) Logged() string {
	log := recipe.Quote("/var/log/services/" + strings.ToValidUTF8(s.Name, "?") + ".log")
	return fmt.Sprintf("%s -p /var/log/services /run/lock; %s -c %s >%s 2>&1 || { status=$?; %s -n 10 %[4]s; exit $status; }",
		system("mkdir"), system("sh"), recipe.Quote(s.Command), log, system("tail"))
}

// system returns a shell word for the distribution's copy of a program. It leaves the service's own search path unchanged.
func system(program string) string {
	return `"$(` + recipe.UseSystemPath + "command -v " + program + " || echo " + program + `)"`
}

// Find returns the enabled services in the order in which to start them.
func Find(t *tree.Tree) []Service {
	enabled := map[string]bool{}
	for _, p := range t.Glob("/etc/rc[23].d/S[0-9][0-9]?*") {
		enabled[path.Base(p)[len("S00"):]] = true
	}
	for _, target := range []string{"multi-user", "default"} {
		for _, p := range t.Glob("/etc/systemd/system/" + target + ".target.wants/?*.service") {
			enabled[strings.TrimSuffix(path.Base(p), ".service")] = true
		}
	}
	if HasDocker(t) { // RPM packages do not enable it
		enabled["docker"] = true
		delete(enabled, "containerd") // Docker starts its own
	}
	var ordered []Service
	var visit func(name string)
	seen := map[string]bool{}
	visit = func(name string) {
		if !enabled[name] || seen[name] || len(seen) == maxServices {
			return
		}
		seen[name] = true
		s := describe(t, name)
		for _, other := range s.after {
			visit(strings.TrimSuffix(other, ".service"))
		}
		ordered = append(ordered, s)
	}
	for _, name := range slices.Sorted(maps.Keys(enabled)) {
		visit(name)
	}
	return ordered
}

func describe(t *tree.Tree, name string) Service {
	u := readUnit(t, name)
	s := Service{Name: name, after: strings.Fields(strings.Join(u["After"], " "))}
	own, script := t.LookupLink("/etc/systemd/system/"+name+".service"), "/etc/init.d/"+name
	switch {
	case own != nil && own.Target == "/dev/null":
		s.Skipped = "it is masked"
	case managesHost(name):
		s.Skipped = "it manages a host, which a sandbox does not need"
	case name == "docker":
		s.Command = recipe.UseSystemPath + startDocker
	case u.unmetCondition(t) != "":
		s.Skipped = u.unmetCondition(t) + " is not met"
	case own == nil && t.Lookup(script) != nil: // a package's script waits for readiness and needs nothing from systemd
		s.Command = recipe.Quote(script) + " start"
		if text, _ := t.ReadFile(script, maxUnitSize); strings.Contains(string(text), "status_of_proc") { // such a start can succeed without a daemon
			s.Command += fmt.Sprintf(" && { for i in 1 2 3 4 5; do %s status >/dev/null && exit; %s 1; done; %[1]s status; }", recipe.Quote(script), system("sleep"))
		}
	default:
		var err error
		if s.Command, err = u.command(); err != nil {
			s.Skipped = err.Error()
		}
	}
	return s
}

// managesHost reports whether a service is about hardware, booting or system maintenance. Ordinary packages pull in many of these.
func managesHost(name string) bool {
	const patterns = "systemd-* getty* console-* keyboard-* e2scrub* sudo procps kmod udev dbus hwclock* x11-common *dm gdm3 plymouth* bootlogs rmnologin " +
		"rc.local networking network* NetworkManager* ModemManager wpa_supplicant avahi-* bluetooth cups* saned pulseaudio-* ufw firewalld nftables " +
		"apparmor apport cgroupfs-mount chrony* ntp* cloud-* grub* snapd* ondemand dmesg unattended-upgrades binfmt-support lm-sensors sysstat rsync anacron"
	return slices.ContainsFunc(strings.Fields(patterns), func(pattern string) bool {
		ok, _ := path.Match(pattern, name)
		return ok
	})
}
