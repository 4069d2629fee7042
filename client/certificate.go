package client

import (
	"context"
	"net/http"
	"time"
)

// Certificates is the response of GET /v1/certificates.
type Certificates struct {
	// Stage is "spreading" and then "renewing" during a CA rotation. Waiting lists the members that the next stage waits for.
	Stage        string        `json:"stage,omitempty"`
	Waiting      []string      `json:"waiting,omitempty"`
	Certificates []Certificate `json:"certificates"`
	// Public is nil unless acme or tls-cert is set. Servers before 0.5 do not report it.
	Public *PublicCertificate `json:"public,omitempty"`
}

// PublicCertificate describes the certificate that the API and the proxy present to clients.
type PublicCertificate struct {
	// Source is the setting that supplies it: "acme" or "tls-cert". With tls-cert, it is the leader's file.
	Source string `json:"source"`
	Name   string `json:"name"`
	// ExpiresAt is zero if there is no certificate.
	ExpiresAt time.Time `json:"expires_at,omitzero"`
	// Warning reports a missing or expiring certificate, and the error of the last attempt to replace it. Otherwise it is empty.
	Warning string `json:"warning,omitempty"`
}

// Certificate describes the certificate of the CA, the server or a member.
type Certificate struct {
	// Role is "authority", "server", "node" or "proxy".
	Role      string    `json:"role"`
	ID        string    `json:"id"`
	Name      string    `json:"name"`
	ExpiresAt time.Time `json:"expires_at"`
	// Warning is the action that an operator must take. It is empty while renewal is on schedule.
	Warning string `json:"warning,omitempty"`
}

// RenewCertificatesRequest is the body of POST /v1/certificates/renew.
type RenewCertificatesRequest struct {
	// Members are names, IDs or ROLE/ID. An empty list selects all members.
	Members []string `json:"members,omitempty"`
}

// RotateCARequest is the body of POST /v1/certificates/rotate.
type RotateCARequest struct {
	// Finish completes the rotation without waiting for offline members.
	Finish bool `json:"finish,omitempty"`
}

// ListCertificates returns the certificates with which the cluster's hosts authenticate each other, and the public certificate.
func (c *Client) ListCertificates(ctx context.Context) (Certificates, error) {
	return get[Certificates](ctx, c, "/v1/certificates")
}

// RenewCertificates instructs members to renew their certificates. Online members do so within seconds.
func (c *Client) RenewCertificates(ctx context.Context, r RenewCertificatesRequest) (Certificates, error) {
	var out Certificates
	_, err := c.call(ctx, http.MethodPost, "/v1/certificates/renew", r, &out)
	return out, err
}

// RotateCA starts or finishes a rotation of the cluster's CA.
func (c *Client) RotateCA(ctx context.Context, r RotateCARequest) (Certificates, error) {
	var out Certificates
	_, err := c.call(ctx, http.MethodPost, "/v1/certificates/rotate", r, &out)
	return out, err
}
