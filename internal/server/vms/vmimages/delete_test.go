package vmimages

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"testing"

	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/store/storetest"
)

// onCreated is a history that calls do for the event image_created.
type onCreated struct {
	cluster.History
	do func()
}

func (h *onCreated) Append(_ context.Context, events []cluster.Event) error {
	if events[0].Type == "image_created" {
		h.do()
	}
	return nil
}

// TestImageIsReadyBeforeImportReturns lists and deletes an image whose import has stored the record and is still running.
func TestImageIsReadyBeforeImportReturns(t *testing.T) {
	ctx, history := t.Context(), &onCreated{}
	c, err := cluster.New(ctx, cluster.Config{Log: slog.New(slog.DiscardHandler), History: history})
	if err != nil {
		t.Fatal(err)
	}
	im, deleted := New(c, Config{Records: storetest.Open(t), Dir: t.TempDir()}), errors.New("the import failed")
	history.do = func() {
		if all := im.List(ctx); len(all) != 1 || all[0].State != Ready {
			t.Errorf("listed %+v, want one ready image", all)
		}
		deleted = im.Delete(ctx, "disk")
	}
	open := func(context.Context) (io.ReadCloser, error) {
		return io.NopCloser(bytes.NewReader(append(append(make([]byte, 510), 0x55, 0xaa), make([]byte, 1<<20-512)...))), nil
	}
	if _, err := im.Create(ctx, Request{Name: "disk", Disk: &Disk{OpenGeneralized: open}}); err != nil {
		t.Fatal(err)
	}
	im.imports.running.Wait()
	if all := im.List(ctx); deleted != nil || len(all) > 0 {
		t.Errorf("delete: %v; then listed %+v", deleted, all)
	}
}
