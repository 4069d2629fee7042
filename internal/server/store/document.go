package store

import (
	"context"
	"errors"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// Documents stores small files of one kind, encrypted with the master key. Several servers use them for what a single server keeps in its
// data directory.
type Documents struct {
	all  collection[sealed]
	seal sealer
}

// Documents returns the documents of a kind.
func (sr *SecretRecords) Documents(kind string) Documents {
	return Documents{all: newCollection[sealed](sr.client, "documents/"+kind, "document"), seal: sr.seal}
}

// Get returns a document. Errors: ErrNotFound.
func (d Documents) Get(ctx context.Context, name string) ([]byte, error) {
	r, err := d.all.get(ctx, name)
	if err != nil {
		return nil, err
	}
	return d.seal.open(d.all.key(name), r.Value)
}

// List returns all documents by name.
func (d Documents) List(ctx context.Context) (map[string][]byte, error) {
	records, _, err := d.all.list(ctx)
	if err != nil {
		return nil, err
	}
	out := make(map[string][]byte, len(records))
	for _, r := range records {
		if out[r.Name], err = d.seal.open(d.all.key(r.Name), r.Value); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// Put creates or replaces a document.
func (d Documents) Put(ctx context.Context, name string, content []byte) error {
	_, err := d.all.put(ctx, name, d.seal.seal(d.all.key(name), content))
	return err
}

// Delete deletes a document. A missing one is not an error.
func (d Documents) Delete(ctx context.Context, name string) error {
	if _, err := d.all.remove(ctx, name); !errors.Is(err, errdefs.ErrNotFound) {
		return err
	}
	return nil
}
