package daemoncmd

import (
	"cmp"
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/auth"
)

// localHosts returns the entries for NO_PROXY that cover the environment's loopback addresses, which no HTTP proxy could reach. Some
// clients would send even those to HTTPS_PROXY.
func localHosts(env client.LocalEnvironment) (hosts []string) {
	for _, text := range []string{"//." + env.Domain, env.APIURL, env.SandboxURL} {
		u, err := url.Parse(text)
		if err != nil {
			continue
		}
		host := u.Hostname()
		if ip, _ := netip.ParseAddr(host); ip.IsLoopback() || strings.HasSuffix("."+host, ".localhost") {
			hosts = append(hosts, host)
		}
	}
	return slices.Compact(hosts)
}

// noProxyNames returns both spellings of the variable, each with the one that clients read if it is empty.
func noProxyNames() [][2]string {
	return [][2]string{{"NO_PROXY", "no_proxy"}, {"no_proxy", "NO_PROXY"}}
}

// shellNoProxy returns commands that add a host to both variables. The user's shell does that, because sudo hides their values.
func shellNoProxy(host string) string {
	var text strings.Builder
	for _, n := range noProxyNames() {
		fmt.Fprintf(&text, `export %[1]s="${%[1]s:-${%[2]s:-}}"; case ",$%[1]s," in ,\*, | *,%[3]s,*) ;; *) %[1]s=${%[1]s:+$%[1]s,}%[3]s ;; esac`+"\n",
			n[0], n[1], auth.Quote(host))
	}
	return text.String()
}

// fishNoProxy is shellNoProxy for fish.
func fishNoProxy(host string) string {
	var text strings.Builder
	for _, n := range noProxyNames() {
		fmt.Fprintf(&text, `test -n "$%[1]s"; or set -gx %[1]s "$%[2]s"; test "$%[1]s" = '*'; or contains -- %[3]s (string split , -- "$%[1]s"); `+
			`or set -gx %[1]s (string trim -l -c , -- "$%[1]s,"%[3]s)`+"\n", n[0], n[1], auth.Quote(host))
	}
	return text.String()
}

// noProxyVariables adds hosts to the values in environ, for the formats that cannot extend a variable. It returns nothing if environ has no
// proxy, because sudo may have removed values that the result would replace.
func noProxyVariables(environ, hosts []string) (vars []variable) {
	env, proxied := map[string]string{}, false
	for _, kv := range environ {
		name, value, _ := strings.Cut(kv, "=")
		env[name] = value
		proxied = proxied || value != "" && slices.Contains([]string{"http_proxy", "https_proxy", "all_proxy"}, strings.ToLower(name))
	}
	if !proxied {
		return nil
	}
	for _, n := range noProxyNames() {
		list := cmp.Or(env[n[0]], env[n[1]])
		for _, host := range hosts {
			if list != "*" && !slices.Contains(strings.Split(list, ","), host) {
				list = strings.TrimPrefix(list+","+host, ",")
			}
		}
		vars = append(vars, variable{n[0], list})
	}
	return vars
}
