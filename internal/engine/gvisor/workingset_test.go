package gvisor

import (
	"encoding/json"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/bases"
)

// mappingsOf returns the most mappings that any host process has of a checkpoint's bases.
func mappingsOf(dir string) (most int) {
	files, _ := filepath.Glob("/proc/[0-9]*/maps")
	for name := range basesIn(dir) {
		for _, file := range files {
			maps, _ := os.ReadFile(file) // the process may have exited
			most = max(most, strings.Count(string(maps), name))
		}
	}
	return most
}

func TestClonesCopyOnlyTheWorkingSet(t *testing.T) {
	const size, written = 64 << 20, 64 << 20 / 4096 / 16
	source := newPageLab(t, newTestEnv(t)).boot(256, "pages map 64", "pages record 1", "pages rewrite 16", "pages record 0")
	dir := source.snapshot()
	clone := source.clone(dir)
	if n := mappingsOf(dir); n < written {
		t.Errorf("the clone starts with %d mappings of its base, want one between each two of %d pages", n, written)
	}
	before := source.ask("pages sum")
	for _, g := range []*pageGuest{clone, source} {
		g.want("pages rewrite 16", "ok")
	}
	if with, without := clone.stats().MappedBytes, source.stats().MappedBytes; with < size*7/8 || without > size/8 {
		t.Errorf("after scattered writes, %d bytes are shared with a working set, and %d without; want most of %d, and few", with, without, size)
	}
	clone.want("pages sum", source.ask("pages sum"))
	other := source.clone(dir)
	other.want("pages sum", before)
	other.want("pages protect", "0")
}

// TestRecordingChangesNoMemory compares a guest and its descendants with a guest that neither records nor is saved.
func TestRecordingChangesNoMemory(t *testing.T) {
	l := newPageLab(t, newTestEnv(t))
	for _, steps := range []string{
		"record 1,change 1,rewrite 7,record 0,change 2",
		"record 1,rewrite 7,fork,change 3,record 0",
		"record 1,rewrite 7,record 0,fork,rewrite 2048",
		"record 1,rewrite 7,record 1,change 4", // saved during a recording
	} {
		t.Log(steps)
		model, g := l.boot(256, "pages map 16"), l.boot(256, "pages map 16")
		run := func(step string) {
			g.want("pages "+step, "ok")
			if !strings.HasPrefix(step, "record") {
				model.want("pages "+step, "ok")
			}
		}
		for step := range strings.SplitSeq(steps, ",") {
			run(step)
		}
		dir := g.snapshot()
		for i, next := range []func(){
			func() { g = g.clone(dir) },
			func() { g, _ = g.move(dir, l.e.SharedFiles(g.spec.ID)) },
			func() { g = g.clone(g.snapshot()) },
		} {
			next()
			run(fmt.Sprint("change 1", i))
			g.want("pages sum", model.ask("pages sum"))
		}
	}
}

func TestRecordingLimits(t *testing.T) {
	g := newPageLab(t, newTestEnv(t)).boot(512, "pages map 48", "pages record 1", "pages rewrite", "pages record 0")
	if st := g.clone(g.snapshot()).stats(); st.MappedBytes < 44<<20 {
		t.Errorf("the clone shares %d bytes; want it to ignore a working set of 48 MiB", st.MappedBytes)
	}
	g.want("pages record 9999", "no such process")
	g.want("pages scatter 256", "ok")
	g.want("pages record 1", "cannot allocate memory")
	g.want("pages setuid 1000", "ok")
	g.want("pages record 1", "operation not permitted")
}

func TestWrongWorkingSetIsHarmless(t *testing.T) {
	g := newPageLab(t, newTestEnv(t)).boot(256, "pages map 16", "pages record 1", "pages rewrite 16", "pages record 0")
	dir := g.snapshot()
	g.want("pages change 1", "ok")
	original, err := os.ReadFile(filepath.Join(dir, tableFile))
	g.check(err)
	m, err := readManifest(dir)
	g.check(err)
	for name, damage := range map[string]func(*bases.Region){
		"other address":    func(r *bases.Region) { r.Address += 4096 },
		"other pages":      func(r *bases.Region) { r.Start, r.End = r.Start+4096, r.End+4096 },
		"negative address": func(r *bases.Region) { r.Address = -4096 },
		"odd address":      func(r *bases.Region) { r.Address++ },
	} {
		t.Log(name)
		var table bases.Table
		g.check(json.Unmarshal(original, &table))
		for i := range table.WorkingSet.Regions {
			damage(&table.WorkingSet.Regions[i])
		}
		raw, err := json.Marshal(table)
		g.check(err)
		g.check(os.WriteFile(filepath.Join(dir, tableFile), raw, fileMode))
		entry := m.Files[tableFile]
		entry.Bytes, entry.CRC32C = int64(len(raw)), crc32.Checksum(raw, crc32.MakeTable(crc32.Castagnoli))
		m.Files[tableFile] = entry
		g.check(os.Remove(filepath.Join(dir, manifestFile)))
		g.check(writeManifest(dir, m))
		clone := g.clone(dir)
		clone.want("pages change 1", "ok")
		clone.want("pages sum", g.ask("pages sum"))
	}
}
