package sftpd

import (
	"bytes"
	"io"
	"strings"
	"testing"
)

type pipe struct {
	io.Reader
	io.Writer
}

// FuzzRequests checks that each whole packet gets one response with its ID. It replaces the handlers, which would change the host's files.
func FuzzRequests(f *testing.F) {
	for _, input := range []string{
		"", "\x00\x00\x00\x05\x01\x00\x00\x00\x03", "\x00\x00\x00\x00", "\xff\xff\xff\xff", "\x00\x00\x00\x09\x03abcd\xff\xff\xff\xff",
		"\x00\x00\x00\x0e\x09abcd\x00\x00\x00\x01a\x80\x00\x00\x0f", "\x00\x00\x00\x12\xc8abcd\x00\x00\x00\x09copy-data\x00",
	} {
		f.Add(input)
	}
	s, request, response := &server{}, make([]byte, maxPacket), make([]byte, maxPacket)
	operations, extensions, ignore := s.operations(), s.extensions(), func(*arguments) error { return nil }
	for packetType, op := range operations {
		operations[packetType] = operation{op.format, ignore}
	}
	for i := range extensions {
		extensions[i].operation.serve = ignore
	}
	f.Fuzz(func(t *testing.T, input string) {
		var out bytes.Buffer
		_ = s.run(pipe{strings.NewReader(input), &out}, operations, extensions)
		for in := strings.NewReader(input); ; {
			_, requestErr := readPacket(in, request)
			if _, err := readPacket(&out, response); (err == nil) != (requestErr == nil) {
				t.Fatalf("request: %v; response: %v", requestErr, err)
			}
			if requestErr != nil {
				return
			}
			if request[0] != typeInit && !bytes.Equal(request[1:headerSize], response[1:headerSize]) {
				t.Fatalf("request %x got the response %x", request[:headerSize], response[:headerSize])
			}
		}
	})
}

func TestMalformedRequests(t *testing.T) {
	var out bytes.Buffer
	const truncatedStat, tooLarge = "\x00\x00\x00\x0a\x11abcd\x00\x00\x00\x02/", "\x00\x04\x00\x01"
	err := Serve(pipe{strings.NewReader(truncatedStat + tooLarge), &out})
	if !strings.Contains(out.String(), "Bad message") || err == nil || !strings.Contains(err.Error(), "262145 bytes") {
		t.Errorf("%q, %v", &out, err)
	}
}
