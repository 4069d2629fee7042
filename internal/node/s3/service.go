package s3

import (
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"

	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"
)

// signer returns the credentials for requests, or nil for unsigned requests.
func signer(cfg Config, endpoint *url.URL, r *role) *credentials.Credentials {
	switch {
	case cfg.AccessKey != "":
		return credentials.NewStaticV4(cfg.AccessKey, cfg.SecretKey, cfg.SessionToken)
	case cfg.RoleEndpoint != "" || s3utils.IsAmazonEndpoint(*endpoint):
		return credentials.NewChainCredentials([]credentials.Provider{r})
	}
	return nil
}

// role provides the credentials of the host's or the pod's role. If that fails, requests are unsigned, which suits a public bucket. As a
// transport, it adds the failure to the responses that deny them.
type role struct {
	credentials.IAM

	next   http.RoundTripper
	failed atomic.Pointer[error]
}

// RetrieveWithCredContext is part of credentials.Provider.
func (r *role) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	value, err := r.IAM.RetrieveWithCredContext(cc)
	if err != nil {
		r.failed.Store(&err)
	}
	return value, err
}

// RoundTrip is part of http.RoundTripper. minio-go uses the header as the message of its error.
func (r *role) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := r.next.RoundTrip(req)
	if failed := r.failed.Load(); err == nil && failed != nil && resp.StatusCode == http.StatusForbidden && req.Header.Get("Authorization") == "" {
		resp.Header.Set("X-Minio-Error-Desc", "access denied to an unsigned request; the role of this host or pod provided no credentials: "+(*failed).Error())
	}
	return resp, err
}

// regions falls back to the default region for services without GetBucketLocation.
type regions struct{ http.RoundTripper }

// noRegion is the response that means us-east-1.
const noRegion = "<LocationConstraint/>"

// RoundTrip is part of http.RoundTripper.
func (r regions) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := r.RoundTripper.RoundTrip(req)
	if err != nil || req.Method != http.MethodGet || !req.URL.Query().Has("location") {
		return resp, err
	}
	switch resp.StatusCode {
	case http.StatusNotFound, http.StatusMethodNotAllowed, http.StatusNotImplemented: // the next request detects a missing bucket
		_ = resp.Body.Close() // nothing of it is used
		resp.StatusCode, resp.Status, resp.ContentLength = http.StatusOK, "200 OK", int64(len(noRegion))
		resp.Body = io.NopCloser(strings.NewReader(noRegion))
	}
	return resp, nil
}
