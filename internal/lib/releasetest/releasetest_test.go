package releasetest

import (
	"fmt"
	"os"
	"slices"
	"testing"
	"testing/fstest"
)

type failures struct {
	testing.TB
	messages []string
}

func (f *failures) Errorf(format string, args ...any) {
	f.messages = append(f.messages, fmt.Sprintf(format, args...))
}

func TestRecordingDoesNotHideARemovedField(t *testing.T) {
	t.Chdir(t.TempDir())
	const released = "field p.a gone\nfield p.a kept\n"
	if err := os.CopyFS(".", fstest.MapFS{
		list:        {Data: []byte(released)},
		"p.go":      {Data: []byte("package p\ntype a struct{ K int `json:\"kept,omitempty\"`; G int `json:\"-\"` }\ntype b struct{ G int `json:\"gone\"` }")},
		"p_test.go": {Data: []byte("package p\ntype a struct{ G int `json:\"gone\"` }")},
	}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { *record = false })
	for i, want := range []string{released, released + "field p.b gone\n"} {
		*record = i == 1
		f := &failures{TB: t}
		Check(f, JSONFields(t, "."))
		if !slices.Equal(f.messages, []string{`"field p.a gone" was released and no longer exists`}) {
			t.Errorf("-record=%t: failures %q, want one for the removed field", *record, f.messages)
		}
		if got, err := os.ReadFile(list); err != nil || string(got) != want {
			t.Errorf("-record=%t: the list is %q, %v; want %q", *record, got, err, want)
		}
	}
}
