package container

import (
	"testing"

	"github.com/cloister-dev/cloister/internal/engine"
)

const killLog = "<6>[1.0] oom-kill:constraint=CONSTRAINT_MEMCG,task_memcg=/cloister-n/one,task=a,pid=1 (b),pid=77,uid=1073741824\n" +
	"<3>[1.0] Memory cgroup out of memory: Killed process 77 (a,pid=1 (b)) total-vm:9kB, anon-rss:2048kB, file-rss:0kB\n" +
	"<6>[2.0] oom-kill:constraint=CONSTRAINT_MEMCG,task_memcg=/cloister-n/two,task=node,pid=78,uid=1073872896\n"

func TestLastKill(t *testing.T) {
	log := []byte(killLog)
	if one, two, none := lastKill(log, "one"), lastKill(log, "two"), lastKill(log, "three"); one != (engine.Killed{Name: "a,pid=1 (b)", MemoryBytes: 2 << 20}) ||
		two != (engine.Killed{Name: "node"}) || none != (engine.Killed{}) {
		t.Errorf("got %+v, %+v and %+v", one, two, none)
	}
}

func FuzzLastKill(f *testing.F) {
	f.Add([]byte(killLog))
	f.Fuzz(func(t *testing.T, log []byte) {
		if k := lastKill(log, "one"); len(k.Name) > 15 || k.MemoryBytes < 0 {
			t.Errorf("got %+v", k)
		}
	})
}
