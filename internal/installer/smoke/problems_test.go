package smoke

import (
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
)

func TestPublicCertificate(t *testing.T) {
	future, past := time.Now().Add(time.Hour), time.Now().Add(-time.Hour)
	for name, tc := range map[string]struct {
		cert        *client.PublicCertificate
		level, want preflight.Level
	}{
		"none":              {nil, preflight.LevelFail, preflight.LevelOK},
		"valid":             {&client.PublicCertificate{ExpiresAt: future}, preflight.LevelFail, preflight.LevelOK},
		"not issued":        {&client.PublicCertificate{Warning: "w"}, preflight.LevelFail, preflight.LevelWarn},
		"expiring":          {&client.PublicCertificate{ExpiresAt: future, Warning: "w"}, preflight.LevelFail, preflight.LevelWarn},
		"expired":           {&client.PublicCertificate{ExpiresAt: past, Warning: "w"}, preflight.LevelFail, preflight.LevelFail},
		"during an upgrade": {&client.PublicCertificate{ExpiresAt: past, Warning: "w"}, preflight.LevelWarn, preflight.LevelWarn},
	} {
		cn := answer(t, map[string]any{"/v1/certificates": client.Certificates{Public: tc.cert}})
		if found := WithProblems(t.Context(), cn, nil, tc.level); preflight.Worst(found) != tc.want {
			t.Errorf("%s: %+v; want %s", name, found, tc.want)
		}
	}
}
