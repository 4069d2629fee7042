//go:build linux

// Package origin records what an exact copy of a directory tree cannot preserve: the inode numbers, birth times and ctimes of its source.
//
// A paused sandbox uses those to detect that its files were replaced or changed. The records are trusted.* attributes, which sandboxes
// cannot access. They are best effort: without them, a copy counts as changed.
package origin

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// fileAttr lists the earlier identities of a file, newest first, as INODE:BIRTH.
	fileAttr = "trusted.cloister.origin"
	// treeAttr, on the top directory, has the last change of the source and the end of the copy, in Unix nanoseconds.
	treeAttr = "trusted.cloister.copied"
	// maxIdentities limits the consecutive copies that a file can be traced through.
	maxIdentities = 4
	// markDelay is how far the recorded end of a copy is in the future, because recording it changes a ctime too.
	markDelay = 20 * time.Millisecond
)

func read(path, attr string) string {
	var text [256]byte
	n, err := unix.Getxattr(path, attr, text[:])
	if err != nil {
		return ""
	}
	return string(text[:n])
}

func pathOf(fd int) string { return "/proc/self/fd/" + strconv.Itoa(fd) }

// Of returns the current and earlier identities of a file, for Set.
func Of(f *os.File) string {
	var st unix.Statx_t
	if unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH, unix.STATX_INO|unix.STATX_BTIME, &st) != nil {
		return ""
	}
	var born int64
	if st.Mask&unix.STATX_BTIME != 0 {
		born = time.Unix(st.Btime.Sec, int64(st.Btime.Nsec)).UnixNano()
	}
	all := append([]string{fmt.Sprintf("%d:%d", st.Ino, born)}, strings.Fields(read(pathOf(int(f.Fd())), fileAttr))...)
	return strings.Join(all[:min(len(all), maxIdentities)], " ")
}

// Set records on a copy what Of returned for its source.
func Set(f *os.File, identities string) {
	if identities != "" {
		_ = unix.Fsetxattr(int(f.Fd()), fileAttr, []byte(identities), 0) // see the package comment
	}
}

// Was reports whether an open file is a copy of the file with an inode number and a birth time in Unix nanoseconds, or 0 if that is unknown.
func Was(fd int, inode uint64, born int64) bool {
	return includes(read(pathOf(fd), fileAttr), inode, born)
}

// Is reports whether an open file is that file itself, or a copy of it.
func Is(f *os.File, inode uint64, born int64) bool { return includes(Of(f), inode, born) }

func includes(identities string, inode uint64, born int64) bool {
	for identity := range strings.FieldsSeq(identities) {
		number, birth, _ := strings.Cut(identity, ":")
		if number == strconv.FormatUint(inode, 10) && (born == 0 || birth == "0" || birth == strconv.FormatInt(born, 10)) {
			return true
		}
	}
	return false
}

// MarkCopy records that a tree is a complete copy of one whose newest ctime was changed. Nothing may write to the tree during the call.
func MarkCopy(dir string, changed time.Time) {
	changed = LastChange(dir, changed) // the source's attribute came along
	for delay := markDelay; delay < time.Minute; delay *= 2 {
		end := time.Now().Add(delay)
		if unix.Setxattr(dir, treeAttr, fmt.Appendf(nil, "%d %d", changed.UnixNano(), end.UnixNano()), 0) != nil {
			return
		}
		if left := time.Until(end); left > 0 {
			<-time.After(left + markDelay) // ctimes lag behind the clock, and each later change must be after end
			return
		}
	}
}

// LastChange returns when the content of a tree last changed, given its newest ctime. That is earlier if the tree is an unchanged copy.
func LastChange(dir string, newest time.Time) time.Time {
	if changed, copied, ok := markOf(dir); ok && !newest.After(copied) {
		return changed
	}
	return newest
}

// Renew marks a tree as a new copy of the same source, if it has the mark of MarkCopy.
func Renew(dir string) {
	if changed, _, ok := markOf(dir); ok {
		MarkCopy(dir, changed)
	}
}

// Unmark removes the mark of MarkCopy.
func Unmark(dir string) { _ = unix.Removexattr(dir, treeAttr) } // usually missing

func markOf(dir string) (changed, copied time.Time, ok bool) {
	var from, to int64
	_, err := fmt.Sscanf(read(dir, treeAttr), "%d %d", &from, &to)
	return time.Unix(0, from), time.Unix(0, to), err == nil
}

// UnchangedUntil returns the time after which a ctime in a tree shows a change since the given time. That is the end of the copy if
// the tree was copied later and its source had not changed.
func UnchangedUntil(dir string, since time.Time) time.Time {
	if since.IsZero() {
		return since
	}
	if changed, copied, ok := markOf(dir); ok && !changed.After(since) && copied.After(since) {
		return copied
	}
	return since
}
