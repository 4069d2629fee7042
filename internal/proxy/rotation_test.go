package proxy

import (
	"net/http"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestRotationClosesOpenRequests(t *testing.T) {
	r := newHolderRig(t)
	open := map[string]<-chan struct{}{}
	for path, header := range map[string][]string{
		"/unbound":                     append(toGuest("49983"), headerAccess, "access"),
		"/bound":                       append(toGuest("49983"), headerAccess, types.BindToken("access", "ada")),
		"/traffic":                     append(toGuest("8000"), headerTraffic, "traffic"),
		"/files?path=a&signature=v1_x": toGuest("49983"),
	} {
		var status int
		if status, open[path] = r.open(t, client(t), path, header...); status != http.StatusOK {
			t.Fatalf("%s: status %d", path, status)
		}
	}
	r.set(testID, types.Route{State: types.StateRunning, Generation: 2, Secure: true, Agent: "agent", Access: types.SumOf("new"), Traffic: types.SumOf("newer")})
	for path, ended := range open {
		select {
		case <-ended:
		case <-time.After(10 * time.Second):
			t.Fatalf("%s is still open", path)
		}
	}
}

func TestRotationInvalidatesCachedSignatures(t *testing.T) {
	r := newRig(t, nil)
	r.signed[types.SignedURL{Path: "a", Operation: "read", Signature: "v1_x"}] = testID
	r.listen(t, testID, GuestAgentPort, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) { _, _ = w.Write([]byte(q.FormValue("signature"))) }))
	for _, token := range []string{"old", "new"} {
		r.set(testID, types.Route{State: types.StateRunning, Generation: 2, Secure: true, Agent: "agent", Access: types.SumOf(token)})
		_, seen := do(t, client(t), r.request(t, http.MethodGet, "/files?path=a&signature=v1_x", nil, toGuest("49983")...))
		if (seen == noToken) != (token == "new") {
			t.Errorf("with the %s token, the agent saw the signature %q", token, seen)
		}
		r.mu.Lock()
		clear(r.signed)
		r.mu.Unlock()
	}
}
