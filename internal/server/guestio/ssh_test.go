package guestio

import (
	"fmt"
	"testing"
)

func FuzzParseAnnouncement(f *testing.F) {
	for _, line := range []string{"40000 SECRET\n", "0 SECRET\n", "65536 SECRET\n", "40000\n", "listen tcp4: too many open files\n"} {
		f.Add(line)
	}
	f.Fuzz(func(t *testing.T, line string) {
		got, err := parseAnnouncement(line)
		if err != nil {
			return
		}
		var port uint16
		if _, err := fmt.Sscanf(line, "%d", &port); err != nil || got.port != port || port == 0 || got.secret == "" || len(got.secret) > maxAnnouncement {
			t.Errorf("%q was accepted as %+v", line, got)
		}
	})
}
