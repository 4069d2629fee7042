package preflight

import (
	"testing"
	"testing/fstest"
)

func TestEvalClient(t *testing.T) {
	for _, tt := range []struct {
		client StorageClient
		level  Level
		remedy string
	}{
		{StorageClient{Driver: "nfs", Needed: true}, LevelOK, ""},
		{StorageClient{Driver: "nfs", Needed: true, Remedy: "apt-get install -y nfs-common"}, LevelWarn, "apt-get install -y nfs-common"},
		{StorageClient{Driver: "ceph", Remedy: "apt-get install -y ceph-common"}, LevelOK, "apt-get install -y ceph-common"},
	} {
		if f := evalClient(tt.client); f.Level != tt.level || f.Remedy != tt.remedy || f.Check != "storage driver "+tt.client.Driver {
			t.Errorf("%+v: %+v", tt.client, f)
		}
	}
}

func TestMayHaveClient(t *testing.T) {
	const index = "lib/modules/6.1/modules.dep"
	for name, tt := range map[string]struct {
		files map[string]string
		want  bool
	}{
		"built in":          {map[string]string{"proc/filesystems": "nodev\tnfs\n"}, true},
		"no module support": {map[string]string{"proc/filesystems": "nodev\tnfsd\n"}, false},
		"loadable":          {map[string]string{"proc/modules": "", index: "kernel/fs/nfs/nfs.ko.xz:\n"}, true},
		"not installed":     {map[string]string{"proc/modules": "", index: "kernel/fs/nfsd/nfsd.ko.xz:\n"}, false},
		"container":         {map[string]string{"proc/modules": ""}, true},
	} {
		root := fstest.MapFS{"proc/sys/kernel/osrelease": {Data: []byte("6.1\n")}}
		for path, text := range tt.files {
			root[path] = &fstest.MapFile{Data: []byte(text)}
		}
		if got := mayHaveClient(root, "nfs"); got != tt.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
