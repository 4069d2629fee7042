package mounts

import (
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestBacklogDropsOnlyEchoes(t *testing.T) {
	const create, remove, modify, attrib, closed = unix.IN_CREATE, unix.IN_DELETE, unix.IN_MODIFY, unix.IN_ATTRIB, unix.IN_CLOSE_WRITE
	for name, c := range map[string]struct {
		before      []uint32
		own         uint32
		after, want []uint32
	}{
		"own create":                         {[]uint32{create, attrib}, create, []uint32{closed}, nil},
		"outside write after an own write":   {[]uint32{modify}, modify, []uint32{modify, closed}, []uint32{modify, closed}},
		"outside write before an own chmod":  {[]uint32{modify, attrib}, attrib, nil, []uint32{modify}},
		"own create after an outside delete": {[]uint32{remove, create}, create, nil, []uint32{remove, create}},
	} {
		b := newBacklog()
		for _, mask := range c.before {
			b.add(event{mask: mask})
		}
		b.cancel(event{mask: c.own})
		for _, mask := range c.after {
			b.add(event{mask: mask})
		}
		var got []uint32
		for _, e := range b.take(time.Time{}) {
			got = append(got, e.mask)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got %#x, want %#x", name, got, c.want)
		}
	}
}

func FuzzEvents(f *testing.F) {
	f.Add([]byte("\x01\x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x04\x00\x00\x00a\x00\x00\x00"))
	f.Fuzz(func(t *testing.T, raw []byte) {
		b, events := newBacklog(), parseEvents(raw)
		for _, e := range events {
			if e.cookie%2 == 0 && e.mask != 0 {
				b.add(e)
			} else {
				b.cancel(e)
			}
		}
		if got := b.take(time.Time{}); len(got) > len(events) || len(b.events)+len(b.byKey) > 0 {
			t.Errorf("%d of %d events were taken, and %+v is left", len(got), len(events), b)
		}
	})
}
