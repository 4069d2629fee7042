package image

import (
	"bytes"
	"errors"
	"path"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/image/tree"
)

const (
	maxTextFile   = 4 << 20
	guestHostname = "sandbox"

	machineID, dbusMachineID = "/etc/machine-id", "/var/lib/dbus/machine-id"
	removedFile              = "/etc/cloister/removed"
)

// hostKey matches the files that `ssh-keygen -A` creates.
var hostKey = regexp.MustCompile(`/ssh_host_(rsa|dsa|ecdsa|ed25519)_key(\.pub)?$`)

// finalizer prepares a tree for use by sandboxes. Added files get the tree's newest modification time, so the same source always gives the
// same image.
type finalizer struct {
	*tree.Tree
	now int64
}

// finalize prepares the tree and returns the digest of the guest agent that it added, or "". A tree that was finalized before gets only the
// required directories and permissions, and this node's agent and network files.
func (b *build) finalize() (guestDigest string, err error) {
	var guest []byte
	if s := b.store; s.cfg.Guest != nil {
		if guest, err = s.cfg.Guest(); err != nil {
			return "", err
		}
		guestDigest = s.agentDigest(guest)
	}
	f, docker := finalizer{Tree: b.tree, now: b.tree.Newest()}, b.image.Mode == types.ImageModeDocker
	steps := []func() error{
		func() error { return f.directories(b.image.Mode) },
		func() error { return f.guest(guest) },
		func() error { return f.network(b.store.cfg.Nameservers) },
	}
	switch user := func() error { return f.user(b.req.Account) }; {
	case b.finalized():
	case !docker:
		steps = append(steps, user, f.sudo, f.profile, f.python, f.services, f.identity, f.mounts, f.docker, f.gdb)
	case b.source.Kind == KindDebian: // it stands for Debian's official image
		steps = append(steps, f.mounts, f.services)
	default:
		steps = append(steps, f.mounts)
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return "", err
		}
	}
	if docker { // Docker creates it at each start, and fails there if it is a file
		_, _, _ = f.Mkdir(path.Join("/", b.image.Config.WorkDir), f.attr(0o755))
	} else {
		grantAccess(b.tree)
	}
	return guestDigest, nil
}

// hashedAgent is the digest of the guest agent that has a checksum.
type hashedAgent struct {
	checksum uint32
	digest   string
}

// agentDigest caches the digest of the guest agent, which a build needs several times.
func (s *Store) agentDigest(agent []byte) string {
	last, sum := s.agent.Load(), checksum(agent)
	if last == nil || last.checksum != sum {
		last = &hashedAgent{sum, digestOf(agent)}
		s.agent.Store(last)
	}
	return last.digest
}

func (f finalizer) attr(perm uint32) tree.Attr { return tree.Attr{Perm: perm, Sec: f.now} }

// exists reports whether the path exists. A dangling symbolic link counts.
func (f finalizer) exists(name string) bool { return f.LookupLink(name) != nil }

// directories creates the directories that a sandbox needs, and those that E2B's templates have.
func (f finalizer) directories(mode types.ImageMode) error {
	for _, d := range []struct {
		path   string
		perm   uint32
		needed bool
	}{
		{"/proc", 0o555, true},
		{"/sys", 0o555, true},
		{"/dev", 0o755, true},
		{"/run", 0o755, true},
		{"/etc", 0o755, true},
		{"/home", 0o755, false},
		{"/root", 0o700, false},
		{"/usr/local/bin", 0o755, true},
		{"/var/tmp", 0o1777, false},
		{"/tmp", 0o1777, true},
	} {
		if mode == types.ImageModeDocker && !d.needed {
			continue
		}
		n, _, err := f.Mkdir(d.path, f.attr(d.perm))
		if err != nil {
			return err
		}
		if d.perm == 0o1777 && mode != types.ImageModeDocker {
			n.Mode = unix.S_IFDIR | d.perm
		}
	}
	for _, dir := range []string{"/proc", "/sys", "/dev"} {
		f.Clear(dir)
	}
	return nil
}

func (f finalizer) guest(binary []byte) error {
	if len(binary) == 0 {
		return nil
	}
	return f.ensure(GuestPath, binary, 0o755)
}

// ensure writes a root-owned file. An identical existing file retains its modification time.
func (f finalizer) ensure(name string, data []byte, perm uint32) error {
	n := f.LookupLink(name)
	if n != nil && n.Mode == unix.S_IFREG|perm && n.UID == 0 && n.GID == 0 && n.Size() == int64(len(data)) {
		was, err := f.ReadFile(name, int64(len(data)))
		if err != nil {
			return err
		}
		if bytes.Equal(was, data) {
			return nil
		}
	}
	return f.ReplaceFile(name, data, f.attr(perm))
}

// text returns the lines of a text file in the image, or nil if it does not exist.
func (f finalizer) text(name string) ([]string, error) {
	data, err := f.ReadFile(name, maxTextFile)
	if errors.Is(err, errdefs.ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return lines(data), nil
}

// rewrite writes a text file, preserving its owner and mode. attr applies to a new file.
func (f finalizer) rewrite(name string, text []string, attr tree.Attr) error {
	if n := f.Lookup(name); n != nil {
		attr = tree.Attr{Perm: n.Mode, UID: n.UID, GID: n.GID, Sec: f.now}
	}
	return f.WriteFile(name, unlines(text), attr)
}

// listProfiles is how Debian 13 finds the scripts that a login shell sources.
const listProfiles = `$(run-parts --list --regex '^[a-zA-Z0-9_][a-zA-Z0-9._-]*\.sh$' /etc/profile.d)`

// profile changes /etc/profile to run neither `id` nor `run-parts`. The SDKs run each command in a login shell, and either program doubles
// its startup time. Shells without EUID still run `id`.
func (f finalizer) profile() error {
	const name = "/etc/profile"
	text, err := f.text(name)
	if err != nil || text == nil {
		return err
	}
	replacer := strings.NewReplacer("$(id -u)", "${EUID:-$(id -u)}", "`id -u`", "${EUID:-`id -u`}", listProfiles, "/etc/profile.d/[a-zA-Z0-9_]*.sh")
	changed := make([]string, 0, len(text))
	for _, line := range text {
		if !strings.Contains(line, "EUID") {
			line = replacer.Replace(line)
		}
		changed = append(changed, line)
	}
	if slices.Equal(text, changed) {
		return nil
	}
	return f.rewrite(name, changed, f.attr(0o644))
}

func (f finalizer) user(plan recipe.Account) error {
	if plan.Omitted {
		return nil
	}
	a := accounts{firstID: plan.FirstID}
	files := []struct {
		path string
		text *[]string
		perm uint32
	}{
		{"/etc/passwd", &a.passwd, 0o644},
		{"/etc/group", &a.group, 0o644},
		{"/etc/shadow", &a.shadow, 0o640},
		{"/etc/gshadow", &a.gshadow, 0o640},
	}
	for _, file := range files {
		var err error
		if *file.text, err = f.text(file.path); err != nil {
			return err
		}
	}
	if a.passwd == nil {
		a.passwd = []string{"root:x:0:0:root:/root:" + f.shell()}
	}
	if a.group == nil {
		a.group = []string{"root:x:0:"}
	}
	o := a.ensureUser(f.shell())
	for _, file := range files {
		if *file.text == nil {
			continue
		}
		if err := f.rewrite(file.path, *file.text, f.attr(file.perm)); err != nil {
			return err
		}
	}
	return f.home(o)
}

func (f finalizer) shell() string {
	if f.Lookup("/bin/bash") != nil {
		return "/bin/bash"
	}
	return "/bin/sh"
}

func (f finalizer) home(o owner) error {
	home, _, err := f.Mkdir(o.home, f.attr(0o755))
	if err != nil {
		return err
	}
	home.UID, home.GID = o.uid, o.gid
	skel := f.Lookup("/etc/skel")
	if skel == nil || !skel.IsDir() {
		return nil
	}
	return f.CopyDir(skel, home, func(n *tree.Node) { n.UID, n.GID = o.uid, o.gid })
}

// sudo gives the user passwordless sudo, even if sudo is installed later. Until then it does not touch the files that sudo's package
// provides.
func (f finalizer) sudo() error {
	if _, _, err := f.Mkdir("/etc/sudoers.d", f.attr(0o750)); err != nil {
		return err
	}
	const rule = userName + " ALL=(ALL:ALL) NOPASSWD: ALL\n"
	if err := f.ReplaceFile("/etc/sudoers.d/"+userName, []byte(rule), f.attr(0o440)); err != nil {
		return err
	}
	const proxy = "Defaults:" + userName + ` env_keep += "http_proxy https_proxy no_proxy HTTP_PROXY HTTPS_PROXY NO_PROXY ` +
		`NODE_EXTRA_CA_CERTS SSL_CERT_FILE REQUESTS_CA_BUNDLE CURL_CA_BUNDLE"` + "\n"
	if err := f.ReplaceFile("/etc/sudoers.d/cloister-proxy", []byte(proxy), f.attr(0o440)); err != nil {
		return err
	}
	main, err := f.text("/etc/sudoers")
	if err != nil || f.Lookup("/usr/bin/sudo") == nil && f.Lookup("/bin/sudo") == nil {
		return err
	}
	if main == nil {
		main = []string{"root ALL=(ALL:ALL) ALL"}
	}
	for _, line := range main {
		if words := strings.Fields(line); len(words) == 2 && words[1] == "/etc/sudoers.d" &&
			(words[0] == "@includedir" || words[0] == "#includedir") {
			return nil
		}
	}
	return f.rewrite("/etc/sudoers", append(main, "@includedir /etc/sudoers.d"), f.attr(0o440))
}

// network replaces the hostname, hosts and resolver files with writable regular files. A symbolic link would point to a file of a service
// that does not run in a sandbox.
func (f finalizer) network(nameservers []string) error {
	resolv := make([]string, 0, len(nameservers))
	for _, ns := range nameservers {
		resolv = append(resolv, "nameserver "+ns)
	}
	hosts := []string{
		"127.0.0.1\tlocalhost", "127.0.1.1\t" + guestHostname, "::1\tlocalhost ip6-localhost ip6-loopback",
	}
	for file, text := range map[string][]string{
		"/etc/hostname": {guestHostname}, "/etc/hosts": hosts, "/etc/resolv.conf": resolv,
	} {
		if err := f.ensure(file, unlines(text), 0o644); err != nil {
			return err
		}
	}
	return nil
}

// mounts links /etc/mtab to /proc/self/mounts, for tools that still read it.
func (f finalizer) mounts() error {
	const name = "/etc/mtab"
	if n := f.LookupLink(name); n != nil && (n.Type() != unix.S_IFREG || n.Size() > 0) {
		return nil
	}
	return f.Symlink("/proc/self/mounts", name, f.attr(0o777))
}

// python links python to python3.
func (f finalizer) python() error {
	for _, dir := range []string{"/usr/local/bin", "/usr/bin"} {
		if f.Lookup(path.Join(dir, "python")) != nil {
			return nil
		}
	}
	for _, dir := range []string{"/usr/local/bin", "/usr/bin"} {
		if f.Lookup(path.Join(dir, "python3")) != nil {
			return f.Symlink("python3", path.Join(dir, "python"), f.attr(0o777))
		}
	}
	return nil
}

// gdb makes Debian's gdb watch variables by single steps. gVisor has no debug registers, and gdb has no automatic fallback.
func (f finalizer) gdb() error {
	const name = "/etc/gdb/gdbinit.d/watchpoints.gdb"
	if f.Lookup("/var/lib/dpkg/status") == nil || f.exists(name) {
		return nil
	}
	return f.WriteFile(name, []byte("set can-use-hw-watchpoints 0\n"), f.attr(0o644))
}

// services stops package installations from starting daemons, and sets a locale that always exists.
func (f finalizer) services() error {
	if f.Lookup("/var/lib/dpkg/status") == nil {
		return nil
	}
	const policy = "/usr/sbin/policy-rc.d"
	if !f.exists(policy) {
		if err := f.ReplaceFile(policy, []byte("#!/bin/sh\nexit 101\n"), f.attr(0o755)); err != nil {
			return err
		}
	}
	const locale = "/etc/default/locale"
	if n := f.Lookup(locale); n != nil && n.Size() > 0 {
		return nil
	}
	return f.WriteFile(locale, []byte("LANG=C.UTF-8\n"), f.attr(0o644))
}

// identity removes the machine ID and the SSH host keys, which all users of the image know. It lists them for the guest agent, which
// generates new ones.
func (f finalizer) identity() error {
	var removed []string
	for _, key := range f.Glob("/etc/ssh/ssh_host_*") {
		if hostKey.MatchString(key) {
			f.Remove(key)
			removed = []string{"ssh-host-keys"}
		}
	}
	for _, name := range []string{dbusMachineID, machineID} {
		if n := f.Lookup(name); n != nil && n.Size() > 0 && !slices.Contains(removed, "machine-id") {
			removed = append(removed, "machine-id")
		}
	}
	var err error
	if f.exists(machineID) {
		err = f.ReplaceFile(machineID, nil, f.attr(0o644))
	}
	if f.exists(dbusMachineID) {
		err = errors.Join(err, f.Symlink(machineID, dbusMachineID, f.attr(0o777)))
	}
	if len(removed) == 0 {
		return err
	}
	return errors.Join(err, f.WriteFile(removedFile, unlines(removed), f.attr(0o644)))
}
