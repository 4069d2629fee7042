package injection

import (
	"context"
	"fmt"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"

	"github.com/cloister-dev/cloister/internal/core/issuer"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// maxFilledBytes limits the secrets and tokens in the headers for one host. A short value can repeat a long secret many times.
const maxFilledBytes = 128 << 10

// credentials fills in the sandbox's current injection.
func (m *Manager) credentials(ctx context.Context, box *types.Sandbox, b *binding) (*types.EgressCredentials, error) {
	in, now := b.Revisions[box.Egress.Revision], time.Now()
	out := &types.EgressCredentials{Revision: box.Egress.Revision, Injection: types.Injection{Proxy: in.Proxy}}
	if len(in.Headers) == 0 {
		return out, nil
	}
	keys, err := m.Keys(ctx)
	if err != nil {
		return nil, err
	}
	tokens := make(map[string]string, len(b.Tokens))
	for name, audience := range b.Tokens {
		id := issuer.Identity{Project: b.Project, Sandbox: box.ID, Template: b.Template, Resumes: box.Resumes}
		if tokens[name], err = keys.Tokens.Sign(id, audience, now); err != nil {
			return nil, fmt.Errorf("sign identity token %s: %w", name, err)
		}
	}
	out.Injection.Headers, out.Errors = make(map[string]map[string]string), make(map[string]string)
	for host, headers := range in.Headers {
		if out.Injection.Headers[host], err = m.fill(b.Project, host, headers, tokens); err != nil {
			out.Errors[host] = err.Error()
		}
	}
	out.CACert, out.CAKey, err = keys.CA.Delegate(injectHosts(&in), now)
	return out, err
}

// fill returns the headers for one host. The sandbox can read the error.
func (m *Manager) fill(project types.Project, host string, headers, tokens map[string]string) (out map[string]string, err error) {
	size := 0
	lookup := func(p placeholder) (value string, err error) {
		if value = tokens[p.token]; p.secret != "" {
			value, err = m.cfg.Secrets.Value(project, p.secret, host)
		}
		if size += len(value); size > maxFilledBytes {
			return "", fmt.Errorf("the secrets and tokens for %s exceed %d bytes", host, maxFilledBytes)
		}
		if !httpguts.ValidHeaderFieldValue(value) {
			return "", fmt.Errorf("secret %q has a line break or another control character", p.secret)
		}
		return value, err
	}
	out = make(map[string]string, len(headers))
	for name, value := range headers {
		if value, err = expand(value, lookup); err != nil {
			return nil, err
		}
		out[name] = strings.Trim(value, " \t") // an HTTP/2 server would drop the header
	}
	return out, nil
}
