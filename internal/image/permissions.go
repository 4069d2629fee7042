package image

import (
	"path"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/image/tree"
)

const (
	// CodeDir is the working area that every E2B template has.
	CodeDir = "/code"
	// CertificateDir is where distributions expect locally installed CA certificates.
	CertificateDir = "/usr/local/share/ca-certificates"

	localBin = "/usr/local/bin"
	// maxPipRecords limits the bytes that are read to find pip's programs.
	maxPipRecords = 64 << 20
)

// permissions gives a tree the permissions that E2B's last build step sets.
type permissions struct {
	*tree.Tree
	user owner
	// reserved are the files that only root may replace.
	reserved map[*tree.Node]bool
}

// grantAccess lets all users write to /usr/local and /code, and gives the default user its home. It is idempotent.
func grantAccess(t *tree.Tree) {
	p := permissions{Tree: t, reserved: map[*tree.Node]bool{}}
	passwd, _ := finalizer{Tree: t}.text("/etc/passwd") // without the account, root remains the owner
	if i := find(passwd, userName); i >= 0 {
		entry := fields(passwd[i], 7)
		p.user = owner{uid: id(entry[2]), gid: id(entry[3])}
	}
	for _, dir := range []string{CodeDir, CertificateDir} {
		if t.LookupLink(dir) == nil {
			_, _, _ = t.Mkdir(dir, tree.Attr{Perm: 0o755, Sec: agentTime(t)}) // the image works without it
		}
	}
	// Root runs these programs, and the agent writes to the directory.
	for _, name := range []string{GuestPath, localBin + "/bash", localBin + "/mcp-gateway", "/usr/local/sbin/mcp-gateway", CertificateDir} {
		p.reserve(name)
	}
	p.walk(t.LookupLink("/usr/local"), makeWritable)
	p.walk(t.LookupLink(CodeDir), makeWritable)
	p.walk(t.LookupLink(userHome), p.giveToUser)
	p.programs()
}

// agentTime returns the guest agent's modification time, which derived images retain.
func agentTime(t *tree.Tree) int64 {
	if n := t.Lookup(GuestPath); n != nil {
		return n.Sec
	}
	return 0
}

// HasUnusedCodeDir reports whether CodeDir is as a build added it after its last step.
func HasUnusedCodeDir(t *tree.Tree) bool {
	n := t.LookupLink(CodeDir)
	return n != nil && n.Mode == unix.S_IFDIR|0o777 && n.Sec == agentTime(t) && len(n.Names()) == 0
}

// reserve protects a path, and the symbolic links on the way to it.
func (p permissions) reserve(name string) {
	n := p.Lookup(name)
	if n == nil {
		return
	}
	p.reserved[n] = true
	for ; name != "/"; name = path.Dir(name) {
		if link := p.LookupLink(name); link != nil && !link.IsDir() {
			p.reserved[link] = true
		}
	}
}

// walk calls change for n and everything below it, except reserved and privileged files. It reports whether it found a reserved one.
// The parents of that belong to root and are sticky, so that no other user can rename them.
func (p permissions) walk(n *tree.Node, change func(*tree.Node)) (found bool) {
	if n == nil || p.reserved[n] {
		return n != nil
	}
	for _, name := range n.Names() {
		found = p.walk(n.Child(name), change) || found
	}
	if n.IsDir() || n.Mode&(unix.S_ISUID|unix.S_ISGID) == 0 && n.Xattrs[tree.Capabilities] == "" {
		change(n)
	}
	if found {
		n.UID = 0
		n.Mode |= unix.S_ISVTX
	}
	return found
}

// makeWritable skips private files: programs such as ssh and PostgreSQL reject them with a wider mode. It also skips files with an
// ACL, which takes the place of the mode.
func makeWritable(n *tree.Node) {
	if n.Mode&0o004 != 0 && n.Xattrs[tree.AccessACL] == "" {
		n.Mode |= 0o666
	}
}

func (p permissions) giveToUser(n *tree.Node) {
	if n.UID == 0 {
		n.UID, n.GID = p.user.uid, p.user.gid
	}
}

// programs makes the files in /usr/local/bin executable. It gives those of npm and pip to the default user, who could otherwise not
// upgrade their packages: the directory is sticky.
func (p permissions) programs() {
	bin := p.Lookup(localBin)
	if bin == nil || bin.Mode&unix.S_ISVTX == 0 {
		return
	}
	fromPip := p.pipPrograms()
	for _, name := range bin.Names() {
		n := bin.Child(name)
		if p.reserved[n] || n.Mode&0o002 == 0 {
			continue
		}
		n.Mode |= 0o111
		if fromPip[name] || strings.Contains(n.Target, "node_modules/") {
			p.walk(n, p.giveToUser)
		}
	}
}

// pipPrograms returns the names of the programs that Python packages have installed in /usr/local/bin.
func (p permissions) pipPrograms() map[string]bool {
	names, budget := map[string]bool{}, int64(maxPipRecords)
	for _, file := range p.Glob("/usr/local/lib*/python*/*-packages/*.dist-info/RECORD") {
		record, _ := p.ReadFile(file, budget) // the programs of an unreadable one remain root's
		budget -= int64(len(record))
		for line := range strings.Lines(string(record)) {
			if rest, ok := strings.CutPrefix(line, "../../../bin/"); ok {
				name, _, _ := strings.Cut(rest, ",")
				names[name] = true
			}
		}
	}
	return names
}
