package builder

import (
	"maps"
	"strings"
)

// WithProxy returns a copy of env with the node's proxy variables. A variable that env has in either letter case takes precedence.
func WithProxy(env, proxy map[string]string) map[string]string {
	out := make(map[string]string, len(env)+len(proxy))
	maps.Copy(out, env)
	for name, value := range proxy {
		_, lower := env[strings.ToLower(name)]
		if _, upper := env[strings.ToUpper(name)]; !lower && !upper {
			out[name] = value
		}
	}
	return out
}

// stepEnv returns the variables of a command that may download. The template does not retain those that it adds.
func (r *run) stepEnv() map[string]string {
	env := make(map[string]string, len(r.guest.Env)+len(r.spec.runEnv))
	maps.Copy(env, r.guest.Env)
	maps.Copy(env, r.spec.runEnv)
	if r.spec.egress != nil { // the firewall blocks the proxy
		return env
	}
	return WithProxy(env, r.proxyEnv)
}
