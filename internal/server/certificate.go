package server

import "time"

// PublicCertificate describes the certificate that the API and the proxy present to clients.
type PublicCertificate struct {
	// Source is the setting that supplies it.
	Source, Name string
	// NotBefore and NotAfter are zero if there is no certificate.
	NotBefore, NotAfter time.Time
	// Failure is the error of the last attempt to obtain or replace it, or "" if that succeeded.
	Failure string
}

// Warning returns what an operator must know, or "". ACME renews when a third of the lifetime remains, so a sixth means that it is overdue.
func (c *PublicCertificate) Warning(now time.Time) string {
	const maxNotice = 14 * 24 * time.Hour
	var state string
	switch left := c.NotAfter.Sub(now); {
	case c.NotAfter.IsZero():
		state = "is not available yet"
	case left <= 0:
		state = "expired on " + c.NotAfter.UTC().Format(time.DateTime)
	case c.Failure != "" || left < min(c.NotAfter.Sub(c.NotBefore)/6, maxNotice):
		state = "expires on " + c.NotAfter.UTC().Format(time.DateTime) + " and was not renewed"
	}
	if c.Failure != "" {
		state += "; last error: " + c.Failure
	}
	return state
}
