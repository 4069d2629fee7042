package proxy

import (
	"context"
	"net/http"
	"net/netip"
	"testing"
	"testing/synctest"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// countingSignatures counts signature lookups.
type countingSignatures struct {
	signatures
	asked int
}

func (c *countingSignatures) SandboxBySignature(ctx context.Context, s types.SignedURL) (types.SandboxID, types.Holder, error) {
	c.asked++
	return c.signatures.SandboxBySignature(ctx, s)
}

// TestSignatureThrottleIsPerClient checks that a client that guesses signatures does not block clients with a valid one.
func TestSignatureThrottleIsPerClient(t *testing.T) { synctest.Test(t, testThrottleIsPerClient) } // the fake clock keeps the limit from refilling

func testThrottleIsPerClient(t *testing.T) {
	w := newFakeCluster()
	w.signed[types.SignedURL{Path: "f", Operation: "read", Signature: "v1_x"}] = testID
	server := &countingSignatures{signatures: w}
	rs := &resolver{signatures: server}
	show := func(client, signature string) int {
		ctx := t.Context()
		_, _, fail := rs.bySignature(ctx, target{form: formSignature, signed: types.SignedURL{Path: "f", Operation: "read", Signature: signature}}, addressOf(client))
		if fail == nil {
			return http.StatusOK
		}
		return fail.status
	}
	const guesses = 50
	refused := 0
	for range guesses {
		switch status := show("192.0.2.1:1", "v1_guess"); status {
		case http.StatusTooManyRequests:
			refused++
		case http.StatusUnauthorized:
		default:
			t.Fatalf("invalid signature: status %d", status)
		}
	}
	if server.asked != guessBurst || refused != guesses-server.asked {
		t.Errorf("got %d lookups and %d throttled requests", server.asked, refused)
	}
	for client, want := range map[string]int{"192.0.2.2:1": http.StatusOK, "[2001:db8::1]:1": http.StatusOK, "192.0.2.1:2": http.StatusTooManyRequests} {
		if got := show(client, "v1_x"); got != want {
			t.Errorf("valid signature from %s: %d; want %d", client, got, want)
		}
	}
	for range guesses {
		if status := show("127.0.0.1:1", "v1_guess"); status != http.StatusUnauthorized {
			t.Fatalf("guess from loopback: status %d", status)
		}
	}
}

func TestSignatureThrottleEvictsAddresses(t *testing.T) {
	var g signatureThrottle
	a := netip.MustParseAddr("10.0.0.0")
	for range 3 * maxThrottled {
		a = a.Next()
		g.missed(a)
	}
	if len(g.by) > maxThrottled {
		t.Errorf("throttle tracks %d addresses; want at most %d", len(g.by), maxThrottled)
	}
}
