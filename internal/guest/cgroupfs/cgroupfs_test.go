package cgroupfs

import (
	"fmt"
	"os"
	"testing"
	"testing/fstest"
)

func TestBothVersions(t *testing.T) {
	const stat = "anon 5\ninactive_file 20\nactive_file 10\n"
	for version, files := range map[string]map[string]string{
		"v2": {"memory.max": "500\n", "memory.current": "100\n", "memory.stat": stat, "memory.events": "oom 9\noom_kill 2\n", "cpu.stat": "usage_usec 3000\n"},
		"v1": {
			"memory/memory.limit_in_bytes": "500\n", "memory/memory.usage_in_bytes": "100\n", "memory/memory.stat": stat,
			"memory/memory.oom_control": "oom_kill_disable 0\noom_kill 2\n", "cpuacct/cpuacct.usage": "3000000\n",
		},
	} {
		tree := fstest.MapFS{}
		for name, text := range files {
			tree[name] = &fstest.MapFile{Data: []byte(text)}
		}
		d := Dir(t.TempDir())
		if err := os.CopyFS(string(d), tree); err != nil {
			t.Fatal(err)
		}
		total, used, cache := d.Memory()
		if got := fmt.Sprint(total, used, cache, d.OOMKills(), d.CPUTime()); got != "500 70 30 2 3ms" {
			t.Errorf("%s: got %s", version, got)
		}
	}
}
