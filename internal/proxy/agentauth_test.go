package proxy

import (
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// TestAgentTokenTranslation checks that the proxy replaces a valid client token or signature with the agent's, and invalidates any other.
// The client's token is never forwarded to a port.
func TestAgentTokenTranslation(t *testing.T) {
	signed := types.SignedURL{Path: "a b", Operation: "read", User: "user"}
	own := "/files?username=user&path=a+b&signature=" + url.QueryEscape(signed.Sign("agent")) + "&x=%2F"
	agent := toGuest("49983")
	for name, tt := range map[string]struct {
		path   string
		header []string
		want   string
	}{
		"a client's token":            {"/metrics", append(agent, headerAccess, "client"), "/metrics [agent]"},
		"twice":                       {"/metrics", append(agent, headerAccess, "client", headerAccess, "x"), "/metrics [agent]"},
		"the agent's token":           {"/metrics", append(agent, headerAccess, "agent"), "/metrics [-]"},
		"a wrong token":               {"/metrics", append(agent, headerAccess, "wrong"), "/metrics [-]"},
		"none":                        {"/metrics?a=1", agent, "/metrics?a=1 []"},
		"signed":                      {"/files?username=user&path=a+b&signature=v1_x&x=%2F", agent, own + " []"},
		"signed, by path":             {"/sandbox/" + string(testID) + "/49983/files?username=user&path=a+b&signature=v1_x&x=%2F", nil, own + " []"},
		"signed, routed by signature": {"/files?username=user&path=a+b&signature=v1_x&x=%2F", nil, own + " []"},
		"signed by the agent":         {own, agent, "/files?username=user&path=a+b&signature=-&x=%2F []"},
		"signed for another sandbox":  {"/files?username=user&path=a+b&signature=v1_o", agent, "/files?username=user&path=a+b&signature=- []"},
		"signed and a token":          {"/files?username=user&path=a+b&signature=v1_x", append(agent, headerAccess, "wrong"), "/files?username=user&path=a+b&signature=v1_x [-]"},
		"another port":                {"/", append(toGuest("8000"), headerAccess, "client"), "/ []"},
		"an application's token":      {"/?signature=a", append(toGuest("8000"), headerAccess, "mine"), "/?signature=a [mine]"},
		"escaped parameter":           {"/files?path=a&%73ignature=x&signature=y", agent, "/files?path=a&signature=-&signature=- []"},
		"unparsable query":            {"/files?path=a&signature=x&signature_expiration=%zz", agent, "/files?path=a&signature=-&signature_expiration=%zz []"},
		"signature elsewhere":         {"/metrics?signature=v1_x", agent, "/metrics?signature=- []"},
	} {
		for protocol, newClient := range map[string]func(testing.TB) *http.Client{"h1": client, "h2c": h2cClient} {
			t.Run(name+" "+protocol, func(t *testing.T) {
				r := newRig(t, nil)
				r.set(testID, types.Route{State: types.StateRunning, Generation: 2, Secure: true, Access: types.SumOf("client"), Agent: "agent"})
				for signature, owner := range map[string]types.SandboxID{"v1_x": testID, "v1_o": "other"} {
					s := signed
					s.Signature = signature
					r.signed[s] = owner
				}
				echo := http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
					_, _ = fmt.Fprint(w, q.RequestURI, " ", q.Header.Values(headerAccess))
				})
				r.listen(t, testID, GuestAgentPort, echo)
				r.listen(t, testID, 8000, echo)
				if _, body := do(t, newClient(t), r.request(t, http.MethodGet, tt.path, nil, tt.header...)); strings.TrimSpace(body) != tt.want {
					t.Errorf("the guest saw %s, want %s", body, tt.want)
				}
			})
		}
	}
}

// Forks, snapshots and former nodes know the agent's token.
func TestPrivilegedPortsAcceptOnlyClientTokens(t *testing.T) {
	for _, port := range types.PrivilegedPorts() {
		for protocol, newClient := range map[string]func(testing.TB) *http.Client{"h1": client, "h2c": h2cClient} {
			r := newRig(t, nil)
			r.set(testID, types.Route{State: types.StateRunning, Generation: 2, Secure: true, Access: types.SumOf("client"), Agent: "agent"})
			r.listen(t, testID, port, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) { _, _ = fmt.Fprint(w, q.Header.Values(headerAccess)) }))
			for sent, want := range map[string]string{"client": "[agent]", "agent": "[-]", ",agent": "[]", "x,agent": "[-]"} {
				q := r.request(t, http.MethodPost, "/execute", nil, toGuest(strconv.Itoa(int(port)))...)
				q.Header[headerAccess] = strings.Split(sent, ",")
				if _, got := do(t, newClient(t), q); got != want {
					t.Errorf("%s, port %d, tokens %q: the guest saw %s, want %s", protocol, port, sent, got, want)
				}
			}
		}
	}
}

// The clients and the guest agent of a sandbox from version 0.1 share one token.
func TestSharedTokenReachesNoApplication(t *testing.T) {
	r, route := newRig(t, nil), types.Route{ID: testID, State: types.StateRunning, Generation: 2, Secure: true}
	route.SetTokenSums([]byte("secret"))
	r.set(testID, route)
	token := types.AccessToken([]byte("secret"), testID)
	for port, want := range map[uint16]string{GuestAgentPort: token, 8000: ""} {
		r.listen(t, testID, port, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) { _, _ = fmt.Fprint(w, q.Header.Get(headerAccess)) }))
		if _, got := do(t, client(t), r.request(t, http.MethodGet, "/", nil, append(toGuest(strconv.Itoa(int(port))), headerAccess, token)...)); got != want {
			t.Errorf("port %d saw %q, want %q", port, got, want)
		}
	}
}
