package volume

import (
	"encoding/json"
	"io"
	"io/fs"
	"os"
	"path"
	"strconv"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// owner is a file's owner, group and mode. -1 leaves a value unchanged.
type owner struct {
	uid, gid int
	mode     int64
}

// maxID is the highest user or group ID. The kernel reserves the next one.
const maxID = 1<<32 - 2

// attributes returns the owner and mode for a new file or directory. They come from the query, else from the file that it replaces, else
// from its directory's owner and the given mode.
func (q *request) attributes(mode int64) (owner, error) {
	if q.foreign {
		mode &^= foreignUmask
	}
	o := owner{uid: -1, gid: -1, mode: mode}
	like, err := q.root.Lstat(q.name)
	if err == nil && like.Mode().IsRegular() {
		o = owner{uid: int(statOf(like).Uid), gid: int(statOf(like).Gid), mode: int64(like.Mode().Perm())}
	} else if like, err = q.root.Stat(path.Dir(q.name)); err == nil {
		o.uid, o.gid = uploadOwner(like)
	} else {
		return o, err
	}
	for _, part := range []struct {
		name string
		most int64
		set  func(int64)
	}{
		{"uid", maxID, func(n int64) { o.uid = int(n) }},
		{"gid", maxID, func(n int64) { o.gid = int(n) }},
		{"mode", 0o7777, func(n int64) { o.mode = n }},
	} {
		n, err := q.number(part.name, 0, part.most, -1)
		if err != nil {
			return o, err
		}
		if n >= 0 {
			part.set(n)
		}
	}
	return o, q.checkForeign(q.query.Get("uid")+q.query.Get("gid") != "", o.mode)
}

const (
	setID = 0o6000
	// foreignUmask keeps the host's other users from changing an upload.
	foreignUmask = 0o022
)

// checkForeign rejects an owner or a mode that a file in a host directory must not get.
func (q *request) checkForeign(setsOwner bool, mode int64) error {
	if q.foreign && (setsOwner || mode > 0 && mode&setID != 0) {
		return errdefs.Invalidf("files in a host directory cannot be given an owner, or the setuid or setgid bit")
	}
	return nil
}

// apply applies the owner and then the mode, because chown clears the setuid and setgid bits.
func (o owner) apply(root *os.Root, name string) error {
	if o.uid >= 0 || o.gid >= 0 {
		if err := root.Lchown(name, o.uid, o.gid); err != nil {
			return err
		}
	}
	if o.mode < 0 {
		return nil
	}
	return root.Chmod(name, modeOf(o.mode))
}

// modeOf converts chmod bits to an fs.FileMode.
func modeOf(bits int64) fs.FileMode {
	mode := fs.FileMode(bits & 0o777)
	for bit, flag := range map[int64]fs.FileMode{0o4000: fs.ModeSetuid, 0o2000: fs.ModeSetgid, 0o1000: fs.ModeSticky} {
		if bits&bit != 0 {
			mode |= flag
		}
	}
	return mode
}

// number reads an integer from the query.
func (q *request) number(name string, minimum, most, byDefault int64) (int64, error) {
	text := q.query.Get(name)
	if text == "" {
		return byDefault, nil
	}
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil || n < minimum || n > most {
		return 0, errdefs.Invalidf("%s %.40q: expected a whole number from %d to %d", name, text, minimum, most)
	}
	return n, nil
}

// change sets the owner or mode of an existing file.
func (q *request) change() error {
	var body struct{ UID, GID, Mode *int64 }
	text, err := io.ReadAll(io.LimitReader(q.r.Body, 1<<10))
	if err == nil {
		err = json.Unmarshal(text, &body)
	}
	if err != nil {
		return errdefs.Invalidf("the body must be JSON such as {\"uid\":1000,\"gid\":1000,\"mode\":420}: %v", err)
	}
	o := owner{uid: -1, gid: -1, mode: -1}
	for _, part := range []struct {
		name  string
		value *int64
		most  int64
		set   func(int64)
	}{
		{"uid", body.UID, maxID, func(n int64) { o.uid = int(n) }},
		{"gid", body.GID, maxID, func(n int64) { o.gid = int(n) }},
		{"mode", body.Mode, 0o7777, func(n int64) { o.mode = n }},
	} {
		switch n := part.value; {
		case n == nil:
		case *n < 0 || *n > part.most:
			return errdefs.Invalidf("%s %d: expected a whole number from 0 to %d", part.name, *n, part.most)
		default:
			part.set(*n)
		}
	}
	if err := q.checkForeign(o.uid >= 0 || o.gid >= 0, o.mode); err != nil {
		return err
	}
	if info, err := q.root.Stat(q.name); q.foreign && err == nil && !info.IsDir() && !info.Mode().IsRegular() {
		return errdefs.Invalidf("path %q is neither a file nor a directory", path.Join("/", q.name))
	}
	if err := o.apply(q.root, q.name); err != nil {
		return err
	}
	return q.stat()
}

// setTime gives a file the modification time in the query, if that has one.
func (q *request) setTime(name string) error {
	if !q.query.Has("modified") {
		return nil
	}
	at, err := time.Parse(time.RFC3339, q.query.Get("modified"))
	if err != nil {
		return errdefs.Invalidf("modified %.40q: expected a time in RFC 3339", q.query.Get("modified"))
	}
	return q.root.Chtimes(name, time.Time{}, at)
}
