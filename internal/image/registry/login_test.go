package registry

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// signatureOf computes AWS Signature Version 4 for a request to ECR, independently of the product's signer.
func signatureOf(r *http.Request, secret, region string) string {
	_, names, _ := strings.Cut(r.Header.Get("Authorization"), "SignedHeaders=")
	names, _, _ = strings.Cut(names, ",")
	r.Header.Set("Host", r.URL.Host)
	canonical := []byte("POST\n/\n\n")
	for header := range strings.SplitSeq(names, ";") {
		canonical = fmt.Appendf(canonical, "%s:%s\n", header, r.Header.Get(header))
	}
	body, _ := io.ReadAll(r.Body)
	canonical = fmt.Appendf(canonical, "\n%s\n%x", names, sha256.Sum256(body))
	date, key := r.Header.Get("X-Amz-Date"), []byte("AWS4"+secret)
	scope := []string{date[:8], region, "ecr", "aws4_request"}
	for _, text := range append(scope, fmt.Sprintf("AWS4-HMAC-SHA256\n%s\n%s\n%x", date, strings.Join(scope, "/"), sha256.Sum256(canonical))) {
		mac := hmac.New(sha256.New, key)
		mac.Write([]byte(text))
		key = mac.Sum(nil)
	}
	return hex.EncodeToString(key)
}

func TestEachECRLoginGetsANewPassword(t *testing.T) {
	issued := 0
	api := handlerTransport(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.String() != "https://api.ecr.eu-west-1.cloud.test/" || !strings.HasSuffix(r.Header.Get("Authorization"), signatureOf(r, "key", "eu-west-1")) {
			http.Error(w, `{"__type":"InvalidSignatureException"}`, http.StatusBadRequest)
			return
		}
		issued++
		token := base64.StdEncoding.EncodeToString(fmt.Appendf(nil, "AWS:%d%s", issued, r.Header.Get("X-Amz-Security-Token")))
		_, _ = fmt.Fprintf(w, `{"authorizationData":[{"authorizationToken":%q,"expiresAt":1.7E9}]}`, token)
	})
	repository, _ := name.NewRepository("123456789012.dkr.ecr.eu-west-1.cloud.test/app")
	for _, tt := range [][3]string{{"ID", "key", "1"}, {"ID", "key\n", "2"}, {"ID", "key:session", "3session"}, {"AWS", "issued", "issued"}} {
		auth, err := loginOf(t.Context(), api, repository, Request{Username: tt[0], Password: tt[1]})
		if err != nil {
			t.Fatal(err)
		}
		if got, _ := auth.Authorization(); got.Username != ecrUser || got.Password != tt[2] {
			t.Errorf("%q: got %+v", tt, got)
		}
	}
	if _, err := loginOf(t.Context(), api, repository, Request{Username: "ID", Password: "wrong"}); !errors.Is(err, errdefs.ErrDenied) {
		t.Errorf("a wrong key: %v", err)
	}
}
