package preflight

import (
	"context"
	"io/fs"
	"os"
	"slices"
	"strings"
)

// StorageClient is the client software that a storage driver needs on the host.
type StorageClient struct {
	Driver string
	// Needed is true if a storage class or a volume uses the driver.
	Needed bool
	// Remedy is the installation command. It is empty if the client is installed.
	Remedy string
}

func checkClients(_ context.Context, s Settings) []Finding {
	if s.StorageClients == nil {
		return nil
	}
	var out []Finding
	for _, c := range s.StorageClients() {
		f, lacks := MissingKernelClient(c.Driver, c.Needed)
		if !lacks {
			f = evalClient(c)
		}
		out = append(out, f)
	}
	return out
}

func evalClient(c StorageClient) Finding {
	check := "storage driver " + c.Driver
	switch {
	case c.Remedy == "":
		return ok(check, "client is installed")
	case c.Needed:
		return warn(check, "client is not installed: sandboxes with volumes of this driver cannot run on this node", c.Remedy)
	}
	return hint(check, "client is not installed; only storage classes with this driver need it", c.Remedy)
}

// MissingKernelClient returns a finding if the kernel cannot mount the volumes of a storage driver. It is a warning if the driver is needed.
func MissingKernelClient(driver string, needed bool) (Finding, bool) {
	modules := map[string][]string{"nfs": {"nfs"}, "ceph": {"ceph", "rbd"}, "gluster": {"fuse"}}[driver]
	if len(modules) == 0 || slices.ContainsFunc(modules, func(name string) bool { return mayHaveClient(os.DirFS("/"), name) }) {
		return Finding{}, false
	}
	check, detail := "storage driver "+driver, "the kernel has no "+strings.Join(modules, " or ")+" module"
	const remedy = "install the kernel's extra modules, or boot the distribution's standard kernel"
	if needed {
		return warn(check, detail+": this node cannot mount volumes of this driver", remedy), true
	}
	return hint(check, detail+"; only storage classes with this driver need it", remedy), true
}

// mayHaveClient reports whether the kernel has a module or may load it. A container does not see its host's module files.
func mayHaveClient(root fs.FS, name string) bool {
	known, _ := fs.ReadFile(root, "proc/filesystems") // the other sources remain
	if _, err := fs.Stat(root, "sys/module/"+name); err == nil || strings.Contains(string(known), "\t"+name+"\n") {
		return true
	}
	if _, err := fs.Stat(root, "proc/modules"); err != nil {
		return false
	}
	release, _ := fs.ReadFile(root, "proc/sys/kernel/osrelease") // the next read fails too
	index, err := fs.ReadFile(root, "lib/modules/"+strings.TrimSpace(string(release))+"/modules.dep")
	return err != nil || strings.Contains(string(index), "/"+name+".ko")
}
