package tree

import (
	"encoding/binary"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/erofsattr"
)

// The names of the extended attributes that affect permissions.
const (
	AccessACL    = "system.posix_acl_access"
	DefaultACL   = "system.posix_acl_default"
	Capabilities = "security.capability"
)

const (
	paxXattr = "SCHILY.xattr."
	// maxXattrBytes limits the extended attributes of a tree, and of a layer's entries.
	maxXattrBytes = 64 << 20
)

// SetXattrs gives a new node the attributes that an image can store. DroppedXattrs counts the others.
func (t *Tree) SetXattrs(n *Node, attrs map[string]string) {
	total := 0
	for _, name := range slices.Sorted(maps.Keys(attrs)) { // those that affect permissions sort before user.*
		value := attrs[name]
		size := erofsattr.Size(name, value)
		if size == 0 || !isPortable(n, name, value) || total+size > erofsattr.MaxBytes || t.xattrBytes+size > maxXattrBytes {
			t.dropped++
			continue
		}
		if n.Xattrs == nil {
			n.Xattrs = map[string]string{}
		}
		n.Xattrs[strings.Clone(name)] = strings.Clone(value) // they can be parts of a large header
		total, t.xattrBytes = total+size, t.xattrBytes+size
	}
}

// isPortable reports whether Linux allows an attribute on a node. It excludes a host's security labels, and the attributes that would
// control the overlay of a sandbox's root.
func isPortable(n *Node, name, value string) bool {
	switch {
	case name == AccessACL:
		return n.Type() != unix.S_IFLNK && isACL(value)
	case name == DefaultACL:
		return n.IsDir() && isACL(value)
	case name == Capabilities:
		return n.Type() == unix.S_IFREG && isCapabilitySet(value)
	case strings.HasPrefix(name, "user."):
		return n.Type() == unix.S_IFREG || n.IsDir()
	}
	return strings.HasPrefix(name, "trusted.") && !strings.HasPrefix(name, "trusted.overlay.")
}

// isACL checks what Linux's posix_acl_valid does. An invalid ACL would make its file inaccessible.
func isACL(value string) bool {
	const (
		header, entry                                  = "\x02\x00\x00\x00", 8
		owner, user, ownerGroup, group, mask, everyone = 1, 2, 4, 8, 16, 32
	)
	rest, ok := strings.CutPrefix(value, header)
	if !ok || len(rest)%entry != 0 {
		return false
	}
	var seen, last uint16
	for e := range slices.Chunk([]byte(rest), entry) {
		tag, named := binary.LittleEndian.Uint16(e), false
		switch tag {
		case user, group:
			named = true
		case owner, ownerGroup, mask, everyone:
		default:
			return false
		}
		if tag < last || tag == last && !named || binary.LittleEndian.Uint16(e[2:]) > 7 || named && string(e[4:]) == "\xff\xff\xff\xff" {
			return false
		}
		seen, last = seen|tag, tag
	}
	const required = owner | ownerGroup | everyone
	return seen&required == required && (seen&(user|group) == 0 || seen&mask != 0)
}

// isCapabilitySet reports whether a value has the size of its revision, 2 or 3. Any other would make its program fail to start.
func isCapabilitySet(value string) bool {
	return len(value) == 20 && value[3] == 2 || len(value) == 24 && value[3] == 3
}

// XattrsOf returns the extended attributes in the PAX records of a tar header, or nil.
func XattrsOf(records map[string]string) (attrs map[string]string) {
	for key, value := range records {
		if name, ok := strings.CutPrefix(key, paxXattr); ok {
			if attrs == nil {
				attrs = map[string]string{}
			}
			attrs[strings.Clone(name)] = strings.Clone(value)
		}
	}
	return attrs
}

// PAXRecords reverses XattrsOf. It omits names that a record cannot have.
func PAXRecords(attrs map[string]string) (records map[string]string) {
	for name, value := range attrs {
		if records == nil {
			records = map[string]string{}
		}
		if !strings.Contains(name, "=") {
			records[paxXattr+name] = value
		}
	}
	return records
}
