package kube

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/node/s3"
)

// TestPodRoleSignsRequests renews a pod's token after its path has become unreachable, as it is in the host's mount namespace.
func TestPodRoleSignsRequests(t *testing.T) {
	stub := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch authorization := r.Header.Get("Authorization"); {
		case authorization == "renewed":
			_, _ = fmt.Fprint(w, `{"AccessKeyId":"pod","SecretAccessKey":"s"}`)
		case r.FormValue("WebIdentityToken") == "renewed":
			_, _ = fmt.Fprint(w, `<AssumeRoleWithWebIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><AssumeRoleWithWebIdentityResult><Credentials>
<AccessKeyId>pod</AccessKeyId><SecretAccessKey>s</SecretAccessKey></Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`)
		case !strings.Contains(authorization, "Credential=pod/"):
			w.WriteHeader(http.StatusForbidden)
		}
	}))
	defer stub.Close()
	t.Setenv("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "")
	t.Setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", stub.URL)
	for _, name := range []string{"AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"} {
		upload := func(tokenFile string) error {
			t.Setenv(name, tokenFile)
			defer t.Setenv(name, "")
			b, err := s3.New(s3.Config{Endpoint: stub.URL, RoleEndpoint: stub.URL, Bucket: "kept", Region: "local"})
			if err != nil {
				return err
			}
			return b.Put(t.Context(), "a", strings.NewReader("text"), 4, nil)
		}
		dir := t.TempDir()
		h := HostCommand{Environ: []string{name + "=" + filepath.Join(dir, "token")}}
		release, err := h.exposeTokens()
		t.Cleanup(release)
		if err = errors.Join(err, os.Rename(dir, dir+"-hidden"), os.WriteFile(dir+"-hidden/token", []byte("renewed"), 0o600)); err != nil {
			t.Fatal(err)
		}
		if err := upload(filepath.Join(dir, "token")); err == nil || !strings.Contains(err.Error(), "token: no such file") {
			t.Errorf("%s is unreadable: %v; want that cause", name, err)
		}
		if err := upload(strings.TrimPrefix(h.Environ[0], name+"=")); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}
