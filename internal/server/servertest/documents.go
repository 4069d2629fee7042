package servertest

import (
	"context"
	"maps"
	"sync"

	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// documents is an in-memory replacement for the store's documents of one kind.
type documents struct {
	mu  sync.Mutex
	all map[string][]byte
}

// Documents returns the documents of a kind.
func (r *Records) Documents(kind string) cluster.Documents {
	found, _ := r.documents.LoadOrStore(kind, &documents{all: make(map[string][]byte)})
	d, _ := found.(*documents)
	return d
}

func (d *documents) List(context.Context) (map[string][]byte, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.all), nil
}

func (d *documents) Put(_ context.Context, name string, content []byte) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.all[name] = content
	return nil
}

func (d *documents) Delete(_ context.Context, name string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.all, name)
	return nil
}
