package filter

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

// memoryConn reads from a fixed input, and collects what is written.
type memoryConn struct {
	net.Conn
	in  io.Reader
	out bytes.Buffer
}

func (c *memoryConn) Read(p []byte) (int, error) { return c.in.Read(p) }

func (c *memoryConn) Write(p []byte) (int, error) { return c.out.Write(p) }

func (*memoryConn) SetReadDeadline(time.Time) error { return nil }

func clientHello(name string) []byte {
	c := &memoryConn{in: bytes.NewReader(nil)}
	_ = tls.Client(c, &tls.Config{ServerName: name, InsecureSkipVerify: true}).Handshake() // no server responds
	return c.out.Bytes()
}

func TestReadHello(t *testing.T) {
	for _, want := range []string{"a.test", ""} {
		hello := clientHello(want)
		if name, read, err := readHello(&memoryConn{in: bytes.NewReader(hello)}); name != want || !bytes.Equal(read, hello) || err != nil {
			t.Errorf("name %q, %d of %d bytes, error %v; want %q", name, len(read), len(hello), err, want)
		}
	}
}

func TestStalledHelloTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		guest, filter := net.Pipe()
		go func() { _, _ = guest.Write(clientHello("a.test")[:100]) }()
		if _, _, err := readHello(filter); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("error %v, want a timeout", err)
		}
	})
}

// FuzzReadHello checks that the filter sends the guest nothing, and passes on exactly the bytes that it has consumed.
func FuzzReadHello(f *testing.F) {
	f.Add(clientHello("a.test"))
	f.Add(append(clientHello(""), "early data"...))
	f.Add([]byte("GET / HTTP/1.1\r\n\r\n"))
	f.Fuzz(func(t *testing.T, input []byte) {
		in := bytes.NewReader(input)
		c := &memoryConn{in: in}
		_, read, err := readHello(c)
		if c.out.Len() > 0 || err == nil && !bytes.Equal(read, input[:len(input)-in.Len()]) {
			t.Errorf("wrote %d bytes, returned %d of %d consumed", c.out.Len(), len(read), len(input)-in.Len())
		}
	})
}

// udpPacket is the start of a datagram from 10.199.0.3 to 192.0.2.7:53.
const udpPacket = "\x45\x00\x00\x1c\x00\x00\x00\x00\x40\x11\x00\x00\x0a\xc7\x00\x03\xc0\x00\x02\x07\x9c\x40\x00\x35"

func TestParsePacket(t *testing.T) {
	from, e := ParsePacket([]byte(udpPacket))
	if from.String() != "10.199.0.3" || e.Protocol != "udp" || netip.AddrPortFrom(e.Address, e.Port).String() != "192.0.2.7:53" {
		t.Errorf("from %s: %+v", from, e)
	}
}

func FuzzParsePacket(f *testing.F) {
	f.Add([]byte(udpPacket))
	f.Add([]byte("\x4f" + udpPacket[1:]))
	f.Fuzz(func(t *testing.T, packet []byte) {
		if from, e := ParsePacket(packet); from.IsValid() != e.Address.IsValid() || from.IsValid() == (e.Protocol == "") {
			t.Errorf("from %s: %+v", from, e)
		}
	})
}

// A busy client may open hundreds of connections before it starts their handshakes.
func TestLateHelloPasses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		guest, filter := net.Pipe()
		time.AfterFunc(50*time.Second, func() { _, _ = guest.Write(clientHello("a.test")) })
		if _, _, err := readHello(filter); err != nil {
			t.Error(err)
		}
	})
}
