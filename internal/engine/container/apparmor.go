package container

import (
	"context"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
)

// AppArmor attaches the host's profiles to the programs of an unconfined process by their paths, even in a container. Ubuntu's profile for
// unix_chkpwd thus breaks sudo in Fedora images. A guest therefore gets a profile that restricts nothing, and that its programs inherit.
// The profile names no ABI, so the parser uses its default, in which these rules cover all that a guest can do.
const (
	profileName = "cloister-container"
	profileText = "profile " + profileName + ` flags=(attach_disconnected,mediate_deleted) {
  capability,
  file,
  network,
  ptrace,
  signal,
  unix,
}
`
	loadedProfiles = "/sys/kernel/security/apparmor/profiles"
)

// appArmor loads the guests' profile.
type appArmor struct {
	// list is the kernel's list of profiles.
	list string
	log  *slog.Logger
	// failed prevents another attempt at each start.
	failed atomic.Bool
}

// profile returns the profile for a new guest, or "" if the host has no AppArmor or cannot load it. It checks each time, because an
// administrator's reload can remove the profile.
func (a *appArmor) profile(ctx context.Context) string {
	loaded, err := os.ReadFile(a.list)
	if strings.Contains("\n"+string(loaded), "\n"+profileName+" (") {
		return profileName
	}
	if err != nil || len(loaded) == 0 || a.failed.Load() {
		return ""
	}
	load := exec.CommandContext(ctx, "apparmor_parser", "--replace", "--skip-cache")
	load.Stdin = strings.NewReader(profileText)
	if out, err := load.CombinedOutput(); err != nil {
		a.failed.Store(ctx.Err() == nil)
		a.log.WarnContext(ctx, "AppArmor profile not loaded, so the host's profiles apply in containers", slog.Any("err", err), slog.String("output", string(out)))
		return ""
	}
	return profileName
}
