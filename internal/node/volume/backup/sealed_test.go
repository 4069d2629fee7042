package backup

import (
	"errors"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// Any node with the bucket's credentials can write unencrypted objects below a volume's prefix.
func TestUnencryptedBackupIsNotRead(t *testing.T) {
	const text = `{"format":1}`
	v, name := &Repository{Store: open(t), Prefix: "volume/", Key: make([]byte, 32)}, nameOf(1, 1)
	if err := v.Store.Put(t.Context(), v.Prefix+"copies/"+name, strings.NewReader(text), int64(len(text)), nil); err != nil {
		t.Fatal(err)
	}
	if _, err := v.head(t.Context(), name); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("got %v, want ErrNotFound", err)
	}
}
