package clientconn

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestChoose(t *testing.T) {
	serve := func(h http.HandlerFunc) string {
		s := httptest.NewServer(h)
		t.Cleanup(s.Close)
		return s.URL
	}
	ready := serve(func(http.ResponseWriter, *http.Request) {})
	frozen := serve(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	isolated := serve(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) })
	crashed := serve(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	for list, want := range map[string]string{
		crashed + "," + frozen + "," + isolated + ", " + ready + "/,": ready,

		isolated + "," + crashed: isolated,
		frozen:                   frozen,
	} {
		if got := New(list, "", "").base; got != want {
			t.Errorf("server of %s: %s, want %s", list, got, want)
		}
	}
}
