package sftpd

import (
	"cmp"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"time"

	"github.com/moby/sys/user"
	"golang.org/x/sys/unix"
)

// entriesPerPacket fit into maxPacket even with the longest names.
const entriesPerPacket = 200

func (s *server) opendir(a *arguments) error {
	return s.openHandle(&handle{listing: true, unlisted: []string{".", ".."}}, a.texts[0], unix.O_DIRECTORY, 0)
}

func (s *server) readdir(a *arguments) error {
	h := s.handles[a.texts[0]]
	if h == nil || !h.listing {
		return errHandle
	}
	var entries packet
	count := 0
	for count == 0 { // clients take an empty list for the end
		names, err := h.file.Readdirnames(entriesPerPacket)
		if names, h.unlisted = append(h.unlisted, names...), nil; len(names) == 0 {
			return err
		}
		for _, name := range names {
			var st unix.Stat_t
			if unix.Fstatat(h.fd, name, &st, unix.AT_SYMLINK_NOFOLLOW) == nil { // it may have been deleted since
				entries.addText(name, s.longName(name, &st))
				entries.addAttributes(&st)
				count++
			}
		}
	}
	s.respond(typeName).addLength(count)
	s.out = append(s.out, entries...)
	return nil
}

// longName returns a line of `ls -l`. Clients display it, and take the owner's name from it.
func (s *server) longName(name string, st *unix.Stat_t) string {
	const halfYear = 365 * 12 * time.Hour
	modified, layout := time.Unix(st.Mtim.Sec, 0), "Jan _2 15:04"
	if age := time.Since(modified); age < 0 || age > halfYear {
		layout = "Jan _2  2006"
	}
	s.accounts.refresh()
	uid, gid := int(st.Uid), int(st.Gid)
	owner, group := cmp.Or(s.accounts.users[uid], strconv.Itoa(uid)), cmp.Or(s.accounts.groups[gid], strconv.Itoa(gid))
	return fmt.Sprintf("%s  %3d %-8s %-8s %8d %s %s", modeText(st.Mode), st.Nlink, owner, group, st.Size, modified.Format(layout), name)
}

// modeText formats a mode as ls does.
func modeText(mode uint32) []byte {
	text := []byte(fs.FileMode(mode).Perm().String())
	text[0] = "?pc?d?b?-?l?s???"[mode&unix.S_IFMT>>12]
	for i, bit := range []uint32{unix.S_ISUID, unix.S_ISGID, unix.S_ISVTX} {
		switch execute := &text[3+3*i]; {
		case mode&bit == 0:
		case *execute == 'x':
			*execute = "sst"[i]
		default:
			*execute = "SST"[i]
		}
	}
	return text
}

// accounts caches the names of users and groups by ID.
type accounts struct {
	users, groups map[int]string
	read          time.Time
}

// refresh reads the names, at most once per second.
func (a *accounts) refresh() {
	if time.Since(a.read) < time.Second {
		return
	}
	*a = accounts{users: map[int]string{}, groups: map[int]string{}, read: time.Now()}
	users, _ := user.ParsePasswdFile("/etc/passwd") // an image may have no accounts
	groups, _ := user.ParseGroupFile("/etc/group")
	for _, u := range slices.Backward(users) { // the first name of an ID wins
		a.users[u.Uid] = u.Name
	}
	for _, g := range slices.Backward(groups) {
		a.groups[g.Gid] = g.Name
	}
}

// namesByID translates a list of user IDs and a list of group IDs. An unknown ID has an empty name.
func (s *server) namesByID(a *arguments) error {
	s.accounts.refresh()
	out := s.respond(typeExtendedReply)
	for i, known := range []map[int]string{s.accounts.users, s.accounts.groups} {
		var names packet
		for ids := (&decoder{rest: []byte(a.texts[i])}); len(ids.rest) >= 4; {
			names.addText(known[int(ids.number(4))])
		}
		out.addText(string(names))
	}
	return nil
}
