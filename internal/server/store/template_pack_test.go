package store

import (
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// TestTemplateWithATagPerCommit fills a template with builds that have a start command.
func TestTemplateWithATagPerCommit(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		want := types.Template{ID: "repo", Names: []string{"repo"}, Tags: types.Tags{}}
		host := &types.Compatibility{CPUFeatures: strings.Fields(strings.Repeat("avx512_vbmi2 ", 150))}
		add := func(to *types.Template) error {
			random := func(n int) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(rand.Text())))[:n] }
			b := types.Build{ID: random(36), Tags: []string{random(44)}, ImageDigest: random(64), MadeOn: host, CreatedAt: time.Now().UTC(), FinishedAt: time.Now().UTC()}
			to.Builds, to.Tags[b.Tags[0]] = append(to.Builds, b), types.Tag{BuildID: b.ID, At: b.CreatedAt}
			return nil
		}
		for range 2048 {
			_ = add(&want)
		}
		if err := s.CreateTemplate(t.Context(), want); err != nil {
			t.Fatal(err)
		}
		if got, err := s.Template(t.Context(), "repo"); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("read another template, with %d builds: %v", len(got.Builds), err)
		}
		if _, err := s.UpdateTemplate(t.Context(), "repo", add); !errors.Is(err, errdefs.ErrExhausted) {
			t.Errorf("one more build: %v", err)
		}
	})
}
