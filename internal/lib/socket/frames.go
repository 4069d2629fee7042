package socket

// The parts of HTTP/2's framing that frameScanner needs (RFC 9113, sections 4.1 and 6).
const (
	frameHeaderBytes   = 9
	clientPrefaceBytes = 24

	frameHeaders      = 0x1
	framePushPromise  = 0x5
	framePing         = 0x6
	frameGoAway       = 0x7
	frameContinuation = 0x9

	flagAck        = 0x1
	flagEndHeaders = 0x4

	ping = "\x00\x00\x08\x06\x00\x00\x00\x00\x00" + "draining"
	// advanceGoAway is a GOAWAY frame with the highest possible stream ID and no error.
	advanceGoAway = "\x00\x00\x08\x07\x00\x00\x00\x00\x00" + "\x7f\xff\xff\xff" + "\x00\x00\x00\x00"
)

// frameScanner follows the frames that one side of an HTTP/2 connection writes.
type frameScanner struct {
	header [frameHeaderBytes]byte
	// have counts the bytes of an incomplete header, and left those that the current payload still lacks.
	have, left int
	// inBlock means that only a CONTINUATION frame may follow.
	began, inBlock, sawGoAway, sawPingAck bool
}

func (s *frameScanner) scan(p []byte) {
	for len(p) > 0 {
		if s.left > 0 {
			n := min(s.left, len(p))
			s.left, p = s.left-n, p[n:]
			continue
		}
		n := copy(s.header[s.have:], p)
		if s.have, p = s.have+n, p[n:]; s.have < frameHeaderBytes {
			return
		}
		kind, flags := s.header[3], s.header[4]
		s.have, s.left, s.began = 0, int(s.header[0])<<16|int(s.header[1])<<8|int(s.header[2]), true
		s.inBlock = (kind == frameHeaders || kind == framePushPromise || kind == frameContinuation) && flags&flagEndHeaders == 0
		s.sawGoAway = s.sawGoAway || kind == frameGoAway
		s.sawPingAck = s.sawPingAck || kind == framePing && flags&flagAck != 0
	}
}

// between reports whether another frame can be inserted now. The server's first frame must be its own.
func (s *frameScanner) between() bool { return s.began && s.have == 0 && s.left == 0 && !s.inBlock }
