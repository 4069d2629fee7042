package documents

import (
	"errors"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/server/store"
	"github.com/cloister-dev/cloister/internal/server/store/storetest"
)

func load[T any](t *testing.T, st *storetest.Store) *Collection[string, T] {
	t.Helper()
	c := &Collection[string, T]{}
	if err := c.Load(t.Context(), st.Store, "things"); err != nil {
		t.Fatal(err)
	}
	return c
}

func checkStoredAs[T any](t *testing.T, record T, want string) {
	t.Helper()
	st := storetest.Open(t)
	if err := load[T](t, st).Put(t.Context(), "a", record); err != nil {
		t.Fatal(err)
	}
	if got, err := st.Documents("things").Get(t.Context(), "a"); err != nil || string(got) != want {
		t.Errorf("stored %s, %v; want %s", got, err, want)
	}
	if diff := cmp.Diff(map[string]T{"a": record}, load[T](t, st).All()); diff != "" {
		t.Errorf("after a restart (-want +got):\n%s", diff)
	}
}

func TestStoredBytes(t *testing.T) {
	checkStoredAs(t, map[string]int{"n": 1}, `{"n":1}`)
	checkStoredAs(t, []byte("secret"), "secret")
	checkStoredAs(t, time.Date(2026, 1, 2, 3, 4, 5, 600, time.UTC), "2026-01-02T03:04:05.0000006Z")
}

func TestCacheFollowsConfirmedWrites(t *testing.T) {
	ctx, st := t.Context(), storetest.Open(t)
	c := load[int](t, st)
	if err := errors.Join(c.Put(ctx, "a", 1), c.Put(ctx, "b", 2), c.DeleteRecord(ctx, "b"), c.DeleteRecord(ctx, "missing")); err != nil {
		t.Fatal(err)
	}
	st.FailWrites("documents/things/", false)
	for _, err := range []error{c.Put(ctx, "c", 3), c.DeleteRecord(ctx, "a")} {
		if !errors.Is(err, store.ErrUnconfirmed) {
			t.Errorf("got %v, want ErrUnconfirmed", err)
		}
	}
	for _, got := range []map[string]int{c.All(), load[int](t, st).All()} {
		if diff := cmp.Diff(map[string]int{"a": 1}, got); diff != "" {
			t.Errorf("records (-want +got):\n%s", diff)
		}
	}
}
