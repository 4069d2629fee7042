package mapped

import (
	"reflect"
	"testing"

	"gvisor.dev/gvisor/pkg/sentry/mm"
	"gvisor.dev/gvisor/pkg/sentry/pgalloc"
)

func TestLayout(t *testing.T) {
	manager, file := &mm.MemoryManager{}, &pgalloc.MemoryFile{}
	_, _, _ = spaceOf(manager).outerLock(), spaceOf(manager).host(), accountsOf(file) // they panic if a field is missing
	compareLayout(t, field(file, "knownCommittedBytes").Type().Elem(), reflect.TypeFor[uint64]())
	for set, flat := range map[reflect.Type]reflect.Type{
		field(manager, "pmas").Type(): reflect.TypeFor[flatPMA](),
		field(file, "memAcct").Type(): reflect.TypeFor[flatAccount](),
	} {
		export, _ := set.MethodByName("ExportSlice")
		compareLayout(t, export.Type.Out(0).Elem(), flat)
		find, _ := set.MethodByName("LowerBoundSegment")
		compareLayout(t, find.Type.Out(0), reflect.TypeFor[iterator]())
	}
}

func compareLayout(t *testing.T, theirs, ours reflect.Type) {
	t.Helper()
	if theirs.Size() != ours.Size() || theirs.Kind() == reflect.Struct && theirs.NumField() != ours.NumField() {
		t.Fatalf("%v differs from %v", theirs, ours)
	}
	for i := 0; theirs.Kind() == reflect.Struct && i < theirs.NumField(); i++ {
		a, b := theirs.Field(i), ours.Field(i)
		if a.Name != b.Name || a.Offset != b.Offset {
			t.Errorf("%v has %s at offset %d, and our copy has %s at %d", theirs, a.Name, a.Offset, b.Name, b.Offset)
		}
		compareLayout(t, a.Type, b.Type)
	}
}
