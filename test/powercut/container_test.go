package powercut_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strconv"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/lib/seedtest"
	"github.com/cloister-dev/cloister/test/harness"
)

// writer is a start command that flushes the file "inbox" under a new name, and otherwise keeps the disk busy.
const writer = `cd /home/user; while :; do
	if [ -s name ]; then n=$(cat name); rm name; mv inbox $n; sync $n .; echo >$n.flushed; fi
	head -c 1M /dev/urandom >noise; sync noise; sleep 0.2
done`

// TestContainerSurvivesPowerCuts cuts the power while a container writes. It is never saved, and must return with every flushed file.
func TestContainerSurvivesPowerCuts(t *testing.T) {
	harness.NeedRoot(t)
	random := rand.New(rand.NewPCG(seedtest.Seed(t, "POWER_SEED"), 0))
	m := &model{host: newHost(t, harness.ContainerFlags()...)}
	m.boot()
	_, err := m.api.CreateTemplate(t.Context(), client.CreateTemplateRequest{
		Name: "writer", FromTemplate: "base", Engine: "container", Bare: true, StartCommand: writer, ReadyCommand: "test -e /home/user/noise",
	})
	m.check(err)
	id := m.create(client.CreateSandboxRequest{Template: "writer"})
	read := func(ctx context.Context, name string) ([]byte, error) {
		body, err := m.api.ReadFile(ctx, id, "/home/user/"+name)
		if err != nil {
			return nil, err
		}
		data, err := io.ReadAll(body)
		return data, errors.Join(err, body.Close())
	}
	for cut := 1; cut <= 3; cut++ {
		m.check(m.api.WriteFile(t.Context(), id, "/home/user/inbox", bytes.NewReader(content(cut))))
		m.check(m.api.WriteFile(t.Context(), id, "/home/user/name", bytes.NewReader(fmt.Append(nil, cut))))
		m.eventually(func(ctx context.Context) error { _, err := read(ctx, fmt.Sprint(cut, ".flushed")); return err })
		m.disk.cutAfter(1 + random.IntN(30))
		<-m.disk.off
		t.Logf("cut %d: the disk lost %d blocks", cut, m.cut(random))
		m.boot()
		m.run(id)
		for number := 1; number <= cut; number++ {
			if got, err := read(t.Context(), strconv.Itoa(number)); err != nil || !bytes.Equal(got, content(number)) {
				t.Fatalf("file %d has changed: %d bytes, %v", number, len(got), err)
			}
		}
	}
}
