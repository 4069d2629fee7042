// Package saved implements gVisor's state.SaverLoader for our own structs. gVisor's code generator is not part of its Go module.
//
// A checkpoint contains every field that is neither empty nor tagged `state:"nosave"`, under its name.
package saved

import (
	"reflect"

	"gvisor.dev/gvisor/pkg/state"
)

// Fields returns the names of T's saved fields.
func Fields[T any](*T) (names []string) {
	for _, f := range fields[T]() {
		names = append(names, f.Name)
	}
	return names
}

// Save writes the fields of v.
func Save[T any](v *T, to state.Sink) { each(v, to.Save) }

// Load reads the fields of v.
func Load[T any](v *T, from state.Source) { each(v, from.Load) }

func fields[T any]() (all []reflect.StructField) {
	for f := range reflect.TypeFor[T]().Fields() {
		if f.Type.Size() > 0 && f.Tag.Get("state") != "nosave" {
			all = append(all, f)
		}
	}
	return all
}

func each[T any](v *T, visit func(slot int, pointer any)) {
	for slot, f := range fields[T]() {
		visit(slot, reflect.NewAt(f.Type, reflect.ValueOf(v).Elem().Field(f.Index[0]).Addr().UnsafePointer()).Interface())
	}
}
