package proxy

import (
	"bytes"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/lib/socket"
	"github.com/cloister-dev/cloister/internal/proxy/h1"
)

// ownsOrigin reports whether the request's origin belongs to one sandbox port. In all other forms, every sandbox shares the proxy's
// origin, and by default also the console's host name.
func (t *target) ownsOrigin() bool { return t.form == formHost }

// forbids reports whether a response field would make a browser change state that is not the sandbox's own.
func (t *target) forbids(name, value []byte) bool {
	switch {
	case h1.Is(name, "set-cookie"):
		return mayHoldSession(value) && setsSession(string(value))
	case h1.Is(name, "clear-site-data"): // cookies are cleared for the whole registrable domain
		return !t.ownsOrigin() || bytes.Contains(bytes.ToLower(value), []byte("cookies")) || bytes.Contains(value, []byte("*"))
	case t.ownsOrigin():
		return false
	}
	// These apply to the whole origin or host. With NEL and Report-To, a browser reports the URLs of later requests.
	return h1.Is(name, "service-worker-allowed") || h1.Is(name, "nel") || h1.Is(name, "report-to") ||
		h1.Is(name, "alt-svc") || h1.Is(name, "strict-transport-security")
}

// opaqueOrigin is the Content-Security-Policy that gives a page an origin of its own. It omits allow-same-origin, so the page has no cookies
// or storage, and cannot read other pages.
const opaqueOrigin = "sandbox allow-scripts allow-forms allow-popups allow-modals allow-downloads allow-pointer-lock allow-top-navigation-by-user-activation"

// sharesOrigin reports whether a browser can navigate to the target, and would then give it the origin of other sandboxes.
func (t *target) sharesOrigin() bool { return t.form == formPath || t.form == formSignature }

// toOwnOrigin sends a browser on the loopback address from the path form to the port's host name, where the page has cookies and storage.
// Browsers resolve all names below localhost themselves.
func toOwnOrigin(t target, h head, domain string) *failure {
	if domain == "" || t.form != formPath || h.fields.Get("Sec-Fetch-Mode") != "navigate" {
		return nil
	}
	if name := hostname(h.host); !socket.IsLoopback(name) && !strings.HasSuffix("."+name, ".localhost") {
		return nil
	}
	if _, port, err := net.SplitHostPort(h.host); err == nil {
		domain += ":" + port
	}
	location := fmt.Sprintf("//%d-%s.%s%s", t.port, t.id, domain, t.path)
	if h.query != "" {
		location += "?" + h.query
	}
	return &failure{status: http.StatusTemporaryRedirect, id: t.id, port: t.port, location: location, message: "See " + location}
}

// filterFields marks the forbidden fields of a response so that the fast path does not forward them.
func (t *target) filterFields(fields []h1.Field) {
	for i := range fields {
		if f := &fields[i]; t.forbids(f.Name, f.Value) {
			f.Hop = true
		}
	}
}

// filterHeader removes the forbidden values from a response's header or trailer.
func (t *target) filterHeader(h http.Header) {
	for name, values := range h {
		kept := slices.DeleteFunc(values, func(v string) bool { return t.forbids([]byte(name), []byte(v)) })
		if len(kept) < len(values) {
			h[name] = kept
		}
	}
}

// rejectServiceWorker rejects a browser's request for a service worker script at the root of the shared origin, such as a signed
// /files URL. The worker would control the pages of all sandboxes. In the path form, its scope ends at the sandbox's prefix.
func rejectServiceWorker(t target, f fields) *failure {
	if t.ownsOrigin() || t.form == formPath || f.Get("Service-Worker") == "" {
		return nil
	}
	return denied(t, "A service worker cannot be loaded from this URL: use the sandbox's host name or its /sandbox/ path")
}
