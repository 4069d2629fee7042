package gvisor

import (
	"encoding/json"
	"path/filepath"
	"testing"
)

// FuzzManifest parses arbitrary checkpoint.json files.
func FuzzManifest(f *testing.F) {
	good, err := json.Marshal(manifest{
		Format: manifestFormat, Engine: engineName, Version: "v1", Arch: "amd64", Kind: "memory",
		Files: map[string]savedFile{"checkpoint.img": {Bytes: 1, CRC32C: 1 << 31}, "pages.img": {Bytes: 2}, "pages_meta.img": {Bytes: 3}},
	})
	if err != nil {
		f.Fatal(err)
	}
	f.Add(good)
	f.Add([]byte(`{"engine":"gvisor","format":1,"files":{"../../etc/passwd":{"bytes":1}}}`))
	f.Fuzz(func(t *testing.T, raw []byte) {
		m, err := parseManifest(raw)
		if err != nil {
			return
		}
		for name := range m.Files {
			if filepath.Base(name) != name {
				t.Errorf("the manifest contains the path %q", name)
			}
		}
	})
}
