package mounts

import (
	"bytes"
	"encoding/binary"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// nameEvents add a name to a directory, or remove one.
const nameEvents = unix.IN_CREATE | unix.IN_DELETE | unix.IN_MOVED_FROM | unix.IN_MOVED_TO

// eventKey is the subject of an event: a watch of the host, and a name if that is on the parent directory.
type eventKey struct {
	id   int32
	name string
}

type event struct {
	eventKey

	mask, cookie uint32
	at           time.Time
}

// parseEvents decodes what was read from an inotify instance.
func parseEvents(raw []byte) (events []event) {
	const header = unix.SizeofInotifyEvent
	number := binary.NativeEndian.Uint32
	for len(raw) >= header && int(number(raw[12:])) <= len(raw)-header {
		end := header + int(number(raw[12:]))
		key := eventKey{int32(number(raw)), string(bytes.TrimRight(raw[header:end], "\x00"))} //nolint:gosec // the field is signed
		events, raw = append(events, event{eventKey: key, mask: number(raw[4:]), cookie: number(raw[8:])}), raw[end:]
	}
	return events
}

// backlog holds the host's events until it is known whether the guest has caused them. A canceled event has no mask.
type backlog struct {
	events []*event
	byKey  map[eventKey][]*event
	// written has the files that were changed from outside and not closed yet.
	written map[eventKey]bool
}

func newBacklog() *backlog {
	return &backlog{byKey: map[eventKey][]*event{}, written: map[eventKey]bool{}}
}

func (b *backlog) add(e event) {
	if len(b.events) >= maxUnread {
		if b.events[len(b.events)-1].mask == unix.IN_Q_OVERFLOW {
			return
		}
		e = event{mask: unix.IN_Q_OVERFLOW, at: e.at}
	}
	b.events, b.byKey[e.eventKey] = append(b.events, &e), append(b.byKey[e.eventKey], &e)
}

// cancel drops the host's reports of a change that gVisor has just reported. An earlier outside change of the same kind can go with them,
// because the guest's event comes after it.
func (b *backlog) cancel(own event) {
	list, names := b.byKey[own.eventKey], 0
	for _, e := range list {
		if e.mask&nameEvents != 0 {
			names++
		}
	}
	echoes := own.mask & changeEvents
	if echoes&(unix.IN_CREATE|unix.IN_MODIFY) != 0 { // the server also sets the owner or the times
		echoes |= unix.IN_ATTRIB
	}
	if names > 1 { // without the echo, the older outside change would appear to be the last
		echoes &^= nameEvents
	}
	b.setList(own.eventKey, slices.DeleteFunc(list, func(e *event) bool {
		if e.mask&echoes != 0 {
			e.mask = 0
		}
		return e.mask == 0
	}))
	for len(b.events) > 0 && b.events[len(b.events)-1].mask == 0 {
		b.events = b.events[:len(b.events)-1]
	}
}

func (b *backlog) setList(key eventKey, list []*event) {
	if b.byKey[key] = list; len(list) == 0 {
		delete(b.byKey, key)
	}
}

// take removes and returns the outside events that were added up to a time.
func (b *backlog) take(until time.Time) (due []event) {
	for ; len(b.events) > 0 && !b.events[0].at.After(until); b.events = b.events[1:] {
		if e := *b.events[0]; e.mask != 0 {
			b.setList(e.eventKey, b.byKey[e.eventKey][1:])
			if b.isOutside(e) {
				due = append(due, e)
			}
		}
	}
	if len(b.events) == 0 {
		b.events = nil
	}
	return due
}

// isOutside filters closes. The sentry closes a host file long after the guest, so only a close after an outside change counts.
func (b *backlog) isOutside(e event) bool {
	if e.mask&(unix.IN_CREATE|unix.IN_MODIFY|unix.IN_ATTRIB) != 0 {
		if len(b.written) >= maxUnread {
			clear(b.written)
		}
		b.written[e.eventKey] = true
		return true
	}
	written := b.written[e.eventKey]
	delete(b.written, e.eventKey)
	return written || e.mask&unix.IN_CLOSE_WRITE == 0
}
