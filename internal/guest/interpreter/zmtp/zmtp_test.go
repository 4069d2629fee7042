package zmtp

import (
	"bufio"
	"bytes"
	"errors"
	"slices"
	"testing"
)

func loop(data []byte) *Conn {
	b := bytes.NewBuffer(data)
	return &Conn{r: bufio.NewReader(b), w: b}
}

func TestOversizedFrameIsSkipped(t *testing.T) {
	c := loop(nil)
	if err := errors.Join(c.Send([]byte("head"), make([]byte, 300)), c.Send([]byte("next"))); err != nil {
		t.Fatal(err)
	}
	if got, err := c.Receive(100); !errors.Is(err, ErrTooLarge) || string(got[0]) != "head" {
		t.Errorf("got %q, %v; want the first frame and ErrTooLarge", got, err)
	}
	if got, err := c.Receive(100); err != nil || string(got[0]) != "next" {
		t.Errorf("got %q, %v; want the next message", got, err)
	}
}

func FuzzReceive(f *testing.F) {
	f.Add([]byte("\x01\x01a\x00\x02bc"))
	f.Add([]byte("\x02\xff\xff\xff\xff\xff\xff\xff\xff"))
	f.Add(appendFrame(nil, 0, make([]byte, 256)))
	f.Fuzz(func(t *testing.T, data []byte) {
		const limit = 512
		frames, err := loop(data).Receive(limit)
		if n := len(slices.Concat(frames...)); n > limit {
			t.Fatalf("received %d bytes", n)
		}
		if err != nil {
			return
		}
		c := loop(nil)
		if err := c.Send(frames...); err != nil {
			t.Fatal(err)
		}
		if again, err := c.Receive(limit); err != nil || !slices.EqualFunc(frames, again, bytes.Equal) {
			t.Fatalf("sent %q, received %q, %v", frames, again, err)
		}
	})
}
