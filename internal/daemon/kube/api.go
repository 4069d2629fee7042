// Package kube runs a cluster in the pods of the Helm chart.
//
// The leader runs a Controller, which stores join tokens in Secrets and mirrors cordons and drains. Pods join with those tokens. A node's
// pod starts its daemon on the host, so that sandboxes outlive the pod. See docs/decisions/kubernetes.md.
package kube

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"time"
)

const (
	accountDir     = "/var/run/secrets/kubernetes.io/serviceaccount"
	requestTimeout = 15 * time.Second
)

// API is a client for the few Kubernetes resources that this package uses.
type API struct {
	url, namespace, tokenFile string
	http                      *http.Client
}

// InCluster returns a client with the pod's service account. address is the HOST:PORT of the API.
func InCluster(address string) (*API, error) {
	ca, caErr := os.ReadFile(filepath.Join(accountDir, "ca.crt"))
	namespace, err := os.ReadFile(filepath.Join(accountDir, "namespace"))
	if err = errors.Join(err, caErr); err != nil {
		return nil, fmt.Errorf("this command runs only in a pod of the Helm chart: %w", err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}}
	return &API{"https://" + address, string(namespace), filepath.Join(accountDir, "token"), &http.Client{Transport: transport, Timeout: requestTimeout}}, nil
}

// path returns the path of a core resource in the pod's namespace.
func (a *API) path(resource string) string {
	return "/api/v1/namespaces/" + a.namespace + "/" + resource
}

// call sends in as JSON, and decodes the response into out. Both may be nil.
func (a *API) call(ctx context.Context, method, path string, in, out any) error {
	var body []byte
	token, err := os.ReadFile(a.tokenFile) // the kubelet rotates it
	if err == nil && in != nil {
		body, err = json.Marshal(in)
	}
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, method, a.url+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header = http.Header{"Authorization": {"Bearer " + string(token)}, "Content-Type": {"application/json"}}
	if method == http.MethodPatch {
		req.Header.Set("Content-Type", "application/merge-patch+json")
	}
	resp, err := a.http.Do(req)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }() // only read
	text, err := io.ReadAll(resp.Body)
	switch {
	case resp.StatusCode >= http.StatusMultipleChoices:
		return fmt.Errorf("%s %s: %s: %.500s", method, path, resp.Status, text)
	case err != nil || out == nil:
		return err
	}
	return json.Unmarshal(text, out)
}

// object has the fields of Nodes, Pods and Secrets that this package reads.
type object struct {
	Metadata struct {
		Name              string
		Annotations       map[string]string
		DeletionTimestamp string
	}
	Spec struct {
		NodeName      string
		Unschedulable bool
		Taints        []taint
	}
	Status struct{ Phase string }
	Data   map[string][]byte
}

type taint struct{ Key string }

func (a *API) list(ctx context.Context, path string) ([]object, error) {
	var all struct{ Items []object }
	err := a.call(ctx, http.MethodGet, path, nil, &all)
	return all.Items, err
}

func (a *API) secret(ctx context.Context, name string) (map[string][]byte, error) {
	var s object
	err := a.call(ctx, http.MethodGet, a.path("secrets/"+name), nil, &s)
	return s.Data, err
}

func (a *API) setSecret(ctx context.Context, name, key, value string) error {
	return a.call(ctx, http.MethodPatch, a.path("secrets/"+name), map[string]any{"data": map[string][]byte{key: []byte(value)}}, nil)
}
