package vmm

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestMemoryLimitDefaultsToOneOnNewNodesOnly(t *testing.T) {
	fresh, upgraded := t.TempDir(), t.TempDir()
	limit := func(dir string, ratio float64) int64 {
		t.Helper()
		b, err := newMemoryBudget(&Config{Dir: dir, MemoryBytes: 100, MemoryOvercommit: ratio})
		if err := errors.Join(err, os.MkdirAll(filepath.Join(dir, imagesDir), dirMode)); err != nil {
			t.Fatal(err)
		}
		return b.limit
	}
	if err := os.Mkdir(filepath.Join(upgraded, imagesDir), dirMode); err != nil {
		t.Fatal(err)
	}
	got := []int64{limit(fresh, 0), limit(fresh, 0), limit(fresh, 2), limit(upgraded, 0), limit(upgraded, 1)}
	if want := []int64{100, 100, 200, 0, 100}; !slices.Equal(got, want) {
		t.Errorf("limits %v; want %v", got, want)
	}
}
