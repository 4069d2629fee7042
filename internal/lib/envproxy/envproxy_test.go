package envproxy

import (
	"net/http"
	"net/http/httptest"
	"os"
	"testing"
)

func TestInstall(t *testing.T) {
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTeapot) }))
	defer proxy.Close()
	variables := map[string]string{"HTTP_PROXY": proxy.URL, "http_proxy": proxy.URL, "NO_PROXY": "inside.test", "no_proxy": ""}
	for name, value := range variables {
		t.Setenv(name, value)
	}
	install()
	for name, want := range variables {
		if got := os.Getenv(name); got != want { //nolint:forbidigo // what a child process inherits
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
	outside := httptest.NewRequest(http.MethodGet, "http://outside.test", http.NoBody)
	if got, err := http.ProxyFromEnvironment(outside); got != nil || err != nil {
		t.Errorf("etcd would use the proxy %v, %v", got, err)
	}
	if got, err := For(httptest.NewRequest(http.MethodGet, "http://inside.test", http.NoBody)); got != nil || err != nil {
		t.Errorf("a host in NO_PROXY uses the proxy %v, %v", got, err)
	}
	resp, err := http.DefaultTransport.RoundTrip(outside)
	if err != nil {
		t.Fatal(err)
	}
	if _ = resp.Body.Close(); resp.StatusCode != http.StatusTeapot {
		t.Errorf("got %s, want the proxy's response", resp.Status)
	}
}
