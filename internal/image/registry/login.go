package registry

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/minio/minio-go/v7/pkg/signer"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/image/imagename"
)

// ecrUser is the user name of the passwords that ECR issues. Any other is the ID of an access key.
const ecrUser = "AWS"

// loginOf returns the registry credentials: the request's, or else the host's if the caller may use them.
func loginOf(ctx context.Context, via http.RoundTripper, repository name.Repository, r Request) (authn.Authenticator, error) {
	api, region, isECR := imagename.ECR(repository.RegistryStr())
	switch {
	case isECR && r.Username != "" && r.Username != ecrUser:
		return ecrLogin(ctx, via, api, region, r)
	case r.Username != "" || r.Password != "":
		return authn.FromConfig(authn.AuthConfig{Username: r.Username, Password: r.Password}), nil
	case r.NoLogin:
		return authn.Anonymous, nil
	}
	return authn.Resolve(ctx, authn.DefaultKeychain, repository)
}

// ecrLogin exchanges an access key for a password with ECR's GetAuthorizationToken. Each pull gets its own, which outlasts any build. The
// request's password is the secret key, followed by ":" and the session token if the key is temporary.
func ecrLogin(ctx context.Context, via http.RoundTripper, api, region string, r Request) (authn.Authenticator, error) {
	const body, maxResponse = "{}", 64 << 10
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+api+"/", strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/x-amz-json-1.1")
	req.Header.Set("X-Amz-Target", "AmazonEC2ContainerRegistry_V20150921.GetAuthorizationToken")
	req.Header.Set("X-Amz-Content-Sha256", fmt.Sprintf("%x", sha256.Sum256([]byte(body))))
	secret, token, _ := strings.Cut(strings.TrimSpace(r.Password), ":")
	resp, err := via.RoundTrip(signer.SignV4WithServiceType(*req, r.Username, secret, token, region, "ecr"))
	if err != nil {
		return nil, errdefs.Unavailablef("log in to ECR: %v", err)
	}
	defer func() { _ = resp.Body.Close() }() // it was only read
	var out struct {
		Type string `json:"__type"` // the message is omitted, because it can quote the session token
		Data []struct {
			Token []byte `json:"authorizationToken"`
		} `json:"authorizationData"`
	}
	err = json.NewDecoder(io.LimitReader(resp.Body, maxResponse)).Decode(&out)
	switch {
	case resp.StatusCode/100 == 4 && !strings.Contains(out.Type, "Throttling"):
		return nil, errdefs.Deniedf("ECR rejected the access key %.40s with %.80q; it must be valid and have the permission ecr:GetAuthorizationToken", r.Username, out.Type)
	case err != nil || len(out.Data) == 0:
		return nil, errdefs.Unavailablef("log in to ECR: %s sent no token: status %d %.80q", api, resp.StatusCode, out.Type)
	}
	username, password, _ := strings.Cut(string(out.Data[0].Token), ":")
	return authn.FromConfig(authn.AuthConfig{Username: username, Password: password}), nil
}
