package socket

import (
	"bytes"
	"errors"
	"testing"

	"golang.org/x/net/http2"
)

// FuzzFrameScanner writes a frame of each kind around a payload, and scans them in pieces of any size.
func FuzzFrameScanner(f *testing.F) {
	f.Add([]byte{}, uint8(0))
	f.Add([]byte(advanceGoAway), uint8(3))
	f.Add(make([]byte, 70_000), uint8(255))
	f.Fuzz(func(t *testing.T, payload []byte, step uint8) {
		var out bytes.Buffer
		framer, gaps := http2.NewFramer(&out, nil), map[int]bool{}
		for _, write := range []func() error{
			func() error { return framer.WriteSettings() },
			func() error {
				return errors.Join(
					framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: payload}),
					framer.WriteContinuation(1, false, payload), framer.WriteContinuation(1, true, payload),
				)
			},
			func() error { return framer.WriteData(1, true, payload) },
			func() error { return framer.WritePing(false, [8]byte{}) },
			func() error { return framer.WritePing(true, [8]byte{}) },
			func() error { return framer.WriteGoAway(1, http2.ErrCodeNo, nil) },
		} {
			if err := write(); err != nil {
				t.Fatal(err)
			}
			gaps[out.Len()] = true
		}
		var s frameScanner
		for at, all := 0, out.Bytes(); at < len(all); {
			end := min(at+1+int(step), len(all))
			s.scan(all[at:end])
			if at = end; s.between() != gaps[at] || s.sawGoAway != (len(all)-at <= 8) || s.sawPingAck != (len(all)-at <= len(advanceGoAway)+8) {
				t.Fatalf("after %d of %d bytes: %+v", at, len(all), s)
			}
		}
	})
}
