package server_test

import (
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/server"
)

func TestPublicCertificateWarning(t *testing.T) {
	const day = 24 * time.Hour
	end := time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)
	const overdue = "expires on 2030-01-02 03:04:05 and was not renewed"
	for _, tc := range []struct {
		lifetime, left time.Duration
		failure, want  string
	}{
		{90 * day, 29 * day, "", ""},
		{90 * day, 29 * day, "no CA", overdue + "; last error: no CA"},
		{90 * day, 13 * day, "", overdue},
		{365 * day, 15 * day, "", ""},
		{6 * day, 2 * day, "", ""},
		{6 * day, day / 2, "", overdue},
		{6 * day, 0, "no CA", "expired on 2030-01-02 03:04:05; last error: no CA"},
	} {
		c := server.PublicCertificate{NotBefore: end.Add(-tc.lifetime), NotAfter: end, Failure: tc.failure}
		if got := c.Warning(end.Add(-tc.left)); got != tc.want {
			t.Errorf("%v of %v left: got %q, want %q", tc.left, tc.lifetime, got, tc.want)
		}
	}
	if got := new(server.PublicCertificate).Warning(end); got != "is not available yet" {
		t.Errorf("without a certificate: %q", got)
	}
}
