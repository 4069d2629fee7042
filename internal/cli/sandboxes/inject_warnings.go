package sandboxes

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
)

var secretPlaceholder = regexp.MustCompile(`\$\{e2b\.secrets\.([\w-]+)\}`)

// injectionWarnings reports the headers that a sandbox cannot send yet. The server accepts them, because a secret can be created later.
func injectionWarnings(ctx context.Context, api *client.Client, s *client.Sandbox, headers map[string]map[string]string) (out []string) {
	for text, values := range headers {
		host, _ := types.ParseHostPattern(text)
		mayAllow := func(entry string) bool {
			pattern, isName := types.ParseHostPattern(entry)
			return !isName || types.PatternCovers(pattern, host) || types.PatternCovers(host, pattern)
		}
		if !s.AllowInternet && !slices.ContainsFunc(s.Egress.Allow, mayAllow) {
			out = append(out, fmt.Sprintf("warning: the outbound rules do not allow %s; add it to --allow-out", host))
		}
		for _, value := range values {
			for _, match := range secretPlaceholder.FindAllStringSubmatch(value, -1) {
				switch secret, err := api.GetSecret(ctx, match[1]); { // the caller may lack the permission
				case client.IsNotFound(err):
					out = append(out, fmt.Sprintf("warning: secret %s does not exist, so requests to %s will fail", match[1], host))
				case err == nil && !bindingCovers(&secret, host):
					out = append(out, fmt.Sprintf("warning: secret %s is bound to other hosts than %s, so requests will fail", match[1], host))
				}
			}
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

func bindingCovers(s *client.Secret, host string) bool {
	return slices.ContainsFunc(strings.Split(cmp.Or(s.Metadata[client.SecretHostsKey], "*"), ","), func(entry string) bool {
		pattern, _ := types.ParseHostPattern(strings.TrimSpace(entry))
		return types.PatternCovers(pattern, host)
	})
}
