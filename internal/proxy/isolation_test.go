package proxy

import (
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"slices"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// guestFields are response fields, and whether a client gets them on the sandbox's own origin and on the shared one.
var guestFields = []struct {
	name, value string
	own, shared bool
}{
	{"Set-Cookie", "app=cloister", true, true},
	{"Set-Cookie", "cloisters=1", true, true},
	{"Set-Cookie", "cloister=x; Domain=sbx.test", false, false},
	{"Set-Cookie", "cloister-3000 =x; Path=/v1", false, false},
	{"set-cookie", "__Host-cloister-login=x; Secure; Path=/", false, false},
	{"Set-Cookie", " = cloister-3000=x", false, false},
	{"Clear-Site-Data", `"cache", "cookies"`, false, false},
	{"Clear-Site-Data", `"*"`, false, false},
	{"Clear-Site-Data", `"storage"`, true, false},
	{"Service-Worker-Allowed", "/", true, false},
	{"NEL", `{"report_to":"a"}`, true, false},
	{"Report-To", `{"group":"a"}`, true, false},
	{"Alt-Svc", `h2=":1"`, true, false},
	{"Strict-Transport-Security", "max-age=0", true, false},
	{"X-Other", "1", true, true},
}

// receive returns the fields of one part of a response.
func receive(t *testing.T, c *http.Client, req *http.Request, part string) http.Header {
	t.Helper()
	var interim http.Header
	trace := &httptrace.ClientTrace{Got1xxResponse: func(_ int, h textproto.MIMEHeader) error { interim = http.Header(h).Clone(); return nil }}
	if part == "upgrade" {
		req.Header.Set("Connection", "Upgrade")
		req.Header.Set("Upgrade", "websocket")
	}
	res, _ := do(t, c, req.WithContext(httptrace.WithClientTrace(req.Context(), trace)))
	return map[string]http.Header{"header": res.Header, "upgrade": res.Header, "interim": interim, "trailer": res.Trailer}[part]
}

// TestGuestCannotChangeOthersBrowserState sends the fields in every part of a response, by every protocol and form of address.
func TestGuestCannotChangeOthersBrowserState(t *testing.T) {
	var b strings.Builder
	for _, f := range guestFields {
		b.WriteString(f.name + ": " + f.value + "\r\n")
	}
	for part, response := range map[string]string{
		"header":  "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n" + b.String() + "\r\n",
		"interim": "HTTP/1.1 103 Early Hints\r\n" + b.String() + "\r\nHTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n",
		"trailer": "HTTP/1.1 200 OK\r\nConnection: close\r\nTransfer-Encoding: chunked\r\nTrailer: X-Other, Nel\r\n\r\n1\r\nx\r\n0\r\n" + b.String() + "\r\n",
		"upgrade": "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n" + b.String() + "\r\n",
	} {
		r := newRig(t, nil)
		r.raw(t, 8000, func(c net.Conn) { _, _ = io.WriteString(c, response) })
		clients := map[string]*http.Client{"h1": client(t), "h2c": h2cClient(t)}
		if part == "upgrade" {
			delete(clients, "h2c") // HTTP/2 has no upgrades
		}
		for protocol, c := range clients {
			for by, req := range map[form]*http.Request{
				formHost:   r.request(t, http.MethodGet, "/", nil, "Host", "8000-"+string(testID)+".sbx.test"),
				formPath:   r.request(t, http.MethodGet, "/sandbox/"+string(testID)+"/8000/", nil),
				formHeader: r.request(t, http.MethodGet, "/", nil, toGuest("8000")...),
			} {
				t.Run(part+" "+protocol+" "+string(by), func(t *testing.T) { checkFields(t, receive(t, c, req, part), by, part) })
			}
		}
	}
}

func checkFields(t *testing.T, got http.Header, by form, part string) {
	t.Helper()
	for _, f := range guestFields {
		want := f.shared || f.own && by == formHost
		if want && part == "trailer" && f.name == "Set-Cookie" {
			continue // not valid in a trailer: only the standard path forwards it
		}
		if passed := strings.Contains("\n"+strings.Join(got.Values(f.name), "\n")+"\n", "\n"+strings.TrimSpace(f.value)+"\n"); passed != want {
			t.Errorf("%s: %s: forwarded %v, want %v", f.name, f.value, passed, want)
		}
	}
}

// TestServiceWorkerScope checks that a browser gets a service worker's script only where its scope is one sandbox.
func TestServiceWorkerScope(t *testing.T) {
	r := newRig(t, nil)
	r.signed[types.SignedURL{Path: "sw.js", Operation: "read", Signature: "v1_x"}] = testID
	r.listen(t, testID, GuestAgentPort, echoRequestLine("49983"))
	const file = "/files?path=sw.js&signature=v1_x"
	for _, tt := range []struct {
		host, path string
		want       int
	}{
		{"localhost", file, http.StatusForbidden},
		{"localhost", "/sandbox/" + string(testID) + "/49983" + file, http.StatusOK},
		{"49983-" + string(testID) + ".sbx.test", file, http.StatusOK},
	} {
		if res, body := r.get(t, tt.path, "Host", tt.host, "Service-Worker", "script"); res.StatusCode != tt.want {
			t.Errorf("%s%s: %d %s; want %d", tt.host, tt.path, res.StatusCode, body, tt.want)
		}
	}
}

// FuzzSetsSession checks that a browser which stores an accepted cookie sends no session cookie.
func FuzzSetsSession(f *testing.F) {
	for _, field := range guestFields {
		f.Add(field.value)
	}
	f.Fuzz(func(t *testing.T, field string) {
		pair, _, _ := strings.Cut(field, ";")
		name, value, named := strings.Cut(pair, "=")
		sent := strings.Trim(name, " \t")
		if named { // RFC 6265bis 5.8.3: a cookie without a name is sent as its value
			sent = strings.TrimPrefix(sent+"=", "=") + strings.Trim(value, " \t")
		}
		req := http.Request{Header: http.Header{"Cookie": {sent}}}
		for _, c := range req.Cookies() {
			if isSession(c.Name) && !setsSession(field) {
				t.Errorf("%q sets the cookie %s", field, c.Name)
			}
		}
	})
}

func TestBrowserOnLoopbackGetsItsOwnOrigin(t *testing.T) {
	r := newRig(t, func(cfg *Config) { cfg.IsolatePaths, cfg.LoopbackDomain = true, "cloister.localhost" })
	r.listen(t, testID, 8000, http.NotFoundHandler())
	own := "//8000-" + string(testID) + ".cloister.localhost"
	for _, tt := range []struct{ host, path, mode, want string }{
		{"127.0.0.1:3002", "/a%2Fb?q=1", "navigate", own + ":3002/a%2Fb?q=1"},
		{"[::1]:3002", "", "navigate", own + ":3002/"},
		{"cloister.localhost", "//elsewhere", "navigate", own + "//elsewhere"},
		{"127.0.0.1:3002", "/", "cors", ""},
		{"192.0.2.7:3002", "/", "navigate", ""},
	} {
		res, _ := do(t, client(t), r.request(t, http.MethodGet, "/sandbox/"+string(testID)+"/8000"+tt.path, nil, "Host", tt.host, "Sec-Fetch-Mode", tt.mode))
		if got := res.Header.Get("Location"); got != tt.want || got == "" && res.Header.Get("Content-Security-Policy") != opaqueOrigin {
			t.Errorf("%+v: %v", tt, res.Header)
		}
	}
}

// TestSharedOriginIsIsolated checks that a guest cannot remove the policy, and that its own policy still applies.
func TestSharedOriginIsIsolated(t *testing.T) {
	const field, own = "Content-Security-Policy", "sandbox allow-same-origin"
	for _, isolate := range []bool{true, false} {
		r := newRig(t, func(cfg *Config) { cfg.IsolatePaths = isolate })
		r.signed[types.SignedURL{Path: "a.html", Operation: "read", Signature: "v1_x"}] = testID
		page := http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			w.Header().Set(field, own)
			if q.URL.Path == "/hop" {
				w.Header().Set("Connection", field)
			}
		})
		r.listen(t, testID, 8000, page)
		r.listen(t, testID, GuestAgentPort, page)
		for _, tt := range []struct {
			host, path  string
			shared, own bool
		}{
			{"127.0.0.1", "/sandbox/" + string(testID) + "/8000/", true, true},
			{"127.0.0.1", "/sandbox/" + string(testID) + "/8000/hop", true, false},
			{"127.0.0.1", "/files?path=a.html&signature=v1_x", true, true},
			{"8000-" + string(testID) + ".sbx.test", "/", false, true},
		} {
			for _, c := range []*http.Client{client(t), h2cClient(t)} {
				res, _ := do(t, c, r.request(t, http.MethodGet, tt.path, nil, "Host", tt.host))
				if got := res.Header.Values(field); slices.Contains(got, opaqueOrigin) != (isolate && tt.shared) || slices.Contains(got, own) != tt.own {
					t.Errorf("isolation %t, %s %s%s: %q", isolate, res.Proto, tt.host, tt.path, got)
				}
			}
		}
	}
}
