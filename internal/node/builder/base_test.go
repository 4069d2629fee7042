package builder

import (
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/image"
	"github.com/cloister-dev/cloister/internal/image/registry"
	"github.com/cloister-dev/cloister/internal/image/store"
)

// TestBaseCacheIsPerCaller checks that a cached base image is not reused by a caller who may not pull it.
func TestBaseCacheIsPerCaller(t *testing.T) {
	request := func(project string, asker registry.Restrictions) *buildSpec {
		return &buildSpec{cache: project, image: image.Request{Sources: []string{"registry.internal/private:1"}, Restrictions: asker}}
	}
	tenant := registry.Restrictions{Restricted: true, NoLogin: true}
	seen := map[string]string{}
	for name, o := range map[string]*buildSpec{
		"root": request("", registry.Restrictions{}), "administrator": request("", registry.Restrictions{NoLogin: true}),
		"key of default": request("", tenant), "key of another project": request("course", tenant),
	} {
		key := baseKey(o)
		if other, shared := seen[key]; shared || key == "" {
			t.Errorf("%s has the cache key %q, as %s does", name, key, other)
		}
		seen[key] = name
	}
	if seen[baseKey(request("course", tenant))] != "key of another project" {
		t.Error("equal requests have different cache keys")
	}
}

func TestBasesAreUnpinned(t *testing.T) {
	b := New(Config{}, Deps{Holds: &Holds{}})
	for digest, age := range map[string]time.Duration{"expired": baseTTL, "fresh": time.Hour} {
		b.setBase(digest, cachedBase{Built: image.Built{Image: store.Image{Digest: digest}}, at: time.Now().Add(-age)})
	}
	for _, full := range []bool{false, true} {
		if b.ReleaseBases(func() bool { return full }); b.holds.Held("expired") || b.holds.Held("fresh") == full {
			t.Errorf("full disk %t: %v are pinned", full, b.holds.all())
		}
	}
}
