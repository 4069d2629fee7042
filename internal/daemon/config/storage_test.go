package config

import "testing"

// TestClasses parses storage-classes, of which at most one is the default.
func TestClasses(t *testing.T) {
	c := Config{StorageClasses: []string{"a local default=false", "b path dir=/mnt default=true"}}
	if got, err := c.Classes(); err != nil || len(got) != 2 || got[0].Default || !got[1].Default || !got[1].Configured {
		t.Errorf("%+v, %v", got, err)
	}
	for _, wrong := range [][]string{{"a local", "a local"}, {"a local default=true", "b local default=true"}, {"a local default=perhaps"}, {"a floppy"}} {
		if got, err := (&Config{StorageClasses: wrong}).Classes(); err == nil {
			t.Errorf("%q: %+v; want an error", wrong, got)
		}
	}
}

func TestHostPaths(t *testing.T) {
	for root, valid := range map[string]bool{"/srv/": true, "/data-more": true, "srv": false, "/": false, "/data": false, "/srv/../data/node": false} {
		c := Config{DataDir: "/data", HostPaths: []string{root}}
		if err := c.validateStorage(); (err == nil) != valid {
			t.Errorf("%s: %v", root, err)
		}
	}
}
