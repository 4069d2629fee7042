package auth

import (
	"crypto/tls"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// termUnit starts the organizational unit that has the term in a leader's certificate. Earlier versions ignore it.
const termUnit = "term "

// IssueInTerm creates an identity for the leader of a term. Each of its certificates contains the term.
func (r *RotatingCA) IssueInTerm(m types.Member, lifetime time.Duration, term types.Term) (*Identity, error) {
	i, err := NewIdentity("", m)
	if err != nil {
		return nil, err
	}
	i.term = term
	return i, r.Reissue(i, lifetime, nil)
}

// TermOf returns the term in the peer's verified certificate, or the zero term if it has none.
func TermOf(state tls.ConnectionState) types.Term {
	var term types.Term
	if len(state.VerifiedChains) == 0 || len(state.VerifiedChains[0]) == 0 {
		return term
	}
	for _, unit := range state.VerifiedChains[0][0].Subject.OrganizationalUnit {
		if text, ok := strings.CutPrefix(unit, termUnit); ok {
			_ = term.UnmarshalText([]byte(text)) // the zero term is the lowest
		}
	}
	return term
}
