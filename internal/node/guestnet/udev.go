package guestnet

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// udevRulesFile sorts after systemd's 99-systemd.rules, whose assignments it undoes.
const udevRulesFile = "99-zz-cloister.rules"

// udevRules matches the links of all nodes. udev warns about an empty RUN, so a cheap builtin replaces the list of programs.
func udevRules() string {
	links := linkPrefix + strings.Repeat("[0-9a-z]", nameLen) + strings.Repeat("[0-9a-f]", indexDigits)
	return "# Written by Cloister. The links of sandboxes need no programs and no device units.\n" +
		`SUBSYSTEM=="net", KERNEL=="` + links + `", TAG-="systemd", RUN{builtin}="net_id"` + "\n"
}

// ExemptFromUdev keeps udev from running systemd-sysctl and other programs for each link. They cost more than the link, and overwrite its
// settings. runDir is /run/udev, which a host without udev lacks. The rule lasts until a reboot, because all nodes of the host share it.
func ExemptFromUdev(runDir string) error {
	dir := filepath.Join(runDir, "rules.d")
	switch err := os.Mkdir(dir, 0o755); { //nolint:gosec // as udev's own
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil && !errors.Is(err, fs.ErrExist):
		return err
	}
	return os.WriteFile(filepath.Join(dir, udevRulesFile), []byte(udevRules()), 0o644) //nolint:gosec // likewise
}
