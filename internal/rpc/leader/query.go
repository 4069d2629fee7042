package leader

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// QueryTerm returns the term of the server at an address. One of several servers announces it. A single server only has it in its
// certificate, which it also presents to hosts that join.
func QueryTerm(ctx context.Context, address string, conf *tls.Config) (types.Term, error) {
	conf = conf.Clone()
	conf.NextProtos = []string{Protocol, "http/1.1"}
	c, err := (&tls.Dialer{Config: conf}).DialContext(ctx, "tcp", address)
	if err != nil {
		return types.Term{}, fmt.Errorf("query the term of %s: %w", address, err)
	}
	defer func() { _ = c.Close() }() // only read
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	if state := c.(*tls.Conn).ConnectionState(); state.NegotiatedProtocol != Protocol { //nolint:errcheck,forcetypeassert // documented by tls.Dialer
		return auth.TermOf(state), nil
	}
	var s State
	if err := json.NewDecoder(c).Decode(&s); err != nil {
		return types.Term{}, fmt.Errorf("query the term of %s: %w", address, err)
	}
	return s.Term, nil
}
