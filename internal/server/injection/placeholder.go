package injection

import (
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/secrets"
)

const (
	placeholderStart = "${e2b."
	secretPrefix     = "secrets."
	tokenPrefix      = "identity.tokens."
)

// placeholder refers to either a secret, by its canonical name, or an identity token.
type placeholder struct{ secret, token string }

// expand replaces the placeholders in a header value. It does not scan the replacements. Errors: those of fill; ErrInvalid.
func expand(value string, fill func(placeholder) (string, error)) (string, error) {
	var out strings.Builder
	for {
		literal, rest, found := strings.Cut(value, placeholderStart)
		if lower := strings.ToLower(literal); strings.Contains(lower, "e2b."+secretPrefix) || strings.Contains(lower, "e2b."+tokenPrefix) {
			return "", errPlaceholder()
		}
		out.WriteString(literal)
		if !found {
			return out.String(), nil
		}
		body, rest, closed := strings.Cut(rest, "}")
		p, valid := parsePlaceholder(body)
		if !closed || !valid {
			return "", errPlaceholder()
		}
		text, err := fill(p)
		if err != nil {
			return "", err
		}
		out.WriteString(text)
		value = rest
	}
}

// errPlaceholder omits the value, which may have a credential.
func errPlaceholder() error {
	return errdefs.Invalidf("invalid placeholder: expected ${e2b.secrets.NAME} or ${e2b.identity.tokens.NAME}")
}

func parsePlaceholder(body string) (placeholder, bool) {
	if text, ok := strings.CutPrefix(body, secretPrefix); ok {
		name, err := secrets.ParseName(text)
		return placeholder{secret: name}, err == nil
	}
	name, ok := strings.CutPrefix(body, tokenPrefix)
	return placeholder{token: name}, ok && validTokenName(name)
}

func validTokenName(name string) bool {
	return name != "" && len(name) <= maxTokenName && !strings.ContainsAny(name, "{}")
}

// SecretsOf returns the names of the secrets that an injection uses.
func SecretsOf(in types.Injection) map[string]bool {
	names := make(map[string]bool)
	collect := func(p placeholder) (string, error) {
		if p.secret != "" {
			names[p.secret] = true
		}
		return "", nil
	}
	for _, headers := range in.Headers {
		for _, value := range headers {
			_, _ = expand(value, collect) // Prepare rejects a malformed value
		}
	}
	return names
}
