package routing_test

import (
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/routing"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// sign computes a signature as the SDKs do.
func sign(s routing.Signed, token string) routing.Signed {
	text := s.Path + ":" + s.Operation + ":" + s.User + ":" + token
	if s.Expiration != "" {
		text += ":" + s.Expiration
	}
	sum := sha256.Sum256([]byte(text))
	s.Signature = "v1_" + base64.RawStdEncoding.EncodeToString(sum[:])
	return s
}

func TestSandboxBySignature(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	secure := servertest.MinuteRequest()
	secure.Secure = true
	var boxes []types.Sandbox
	for range 300 {
		boxes = append(boxes, servertest.MustCreate(t, c, secure))
	}
	servertest.MustCreate(t, c, servertest.MinuteRequest()) // not secure, so it has no signatures
	signed := []routing.Signed{
		{Path: "/home/user/a b", Operation: "read"},
		{Path: "x:y", Operation: "write", User: "root", Expiration: "1763640000"},
	}
	for _, i := range []int{0, 150, 299} {
		for _, s := range signed {
			s = sign(s, c.Routing.AccessToken(boxes[i]))
			for range 2 { // the second lookup is cached
				if id, _, err := c.Routing.SandboxBySignature(t.Context(), s); err != nil || id != boxes[i].ID {
					t.Errorf("found %s, %v; want %s", id, err, boxes[i].ID)
				}
			}
			s.Path += "x"
			if _, _, err := c.Routing.SandboxBySignature(t.Context(), s); !errors.Is(err, errdefs.ErrNotFound) {
				t.Errorf("another path: %v", err)
			}
		}
	}
	s := sign(signed[0], c.Routing.AccessToken(boxes[0]))
	if err := c.Sandboxes.Kill(t.Context(), boxes[0].ID); err != nil {
		t.Fatal(err)
	}
	if _, _, err := c.Routing.SandboxBySignature(t.Context(), s); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("deleted sandbox: %v, want ErrNotFound", err)
	}
	for _, bad := range []string{"", "v1_", "v2_" + s.Signature[3:], s.Signature + "A", s.Signature[:20]} {
		s.Signature = bad
		if _, _, err := c.Routing.SandboxBySignature(t.Context(), s); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("%q: %v", bad, err)
		}
	}
}

func TestSignatureSearchesAreBounded(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	refused := 0
	for range 200 {
		if _, _, err := c.Routing.SandboxBySignature(t.Context(), sign(routing.Signed{Path: "p"}, "wrong")); errors.Is(err, errdefs.ErrExhausted) {
			refused++
		}
	}
	if refused < 100 {
		t.Errorf("only %d of 200 invalid signatures were rate-limited", refused)
	}
}

func BenchmarkSandboxBySignature(b *testing.B) {
	c := servertest.NewCluster(b, nil)
	req := servertest.MinuteRequest()
	req.Secure = true
	var first types.Sandbox
	for i := range 1000 {
		box, err := c.Sandboxes.Create(b.Context(), req)
		if err != nil {
			b.Fatal(err)
		}
		if i == 0 {
			first = box
		}
	}
	s := sign(routing.Signed{Path: "/a", Operation: "read"}, c.Routing.AccessToken(first))
	for b.Loop() {
		if _, _, err := c.Routing.SandboxBySignature(b.Context(), s); err != nil {
			b.Fatal(err)
		}
	}
}

// TestSignatureOfNamedSandbox checks that only the named sandbox is tried.
func TestSignatureOfNamedSandbox(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	req := servertest.MinuteRequest()
	req.Secure = true
	one, other := servertest.MustCreate(t, c, req), servertest.MustCreate(t, c, req)
	s := sign(routing.Signed{Path: "/a", Operation: "read"}, c.Routing.AccessToken(one))
	for id, want := range map[types.SandboxID]error{one.ID: nil, other.ID: errdefs.ErrNotFound, "nobody": errdefs.ErrNotFound} {
		s.Of = id
		if got, _, err := c.Routing.SandboxBySignature(t.Context(), s); !errors.Is(err, want) || want == nil && got != id {
			t.Errorf("%s: %s, %v", id, got, err)
		}
	}
}
