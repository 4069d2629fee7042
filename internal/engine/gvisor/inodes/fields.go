package inodes

import "reflect"

// These functions access the unexported fields of the struct that of points to. They panic if gVisor has changed a field, which the
// engine's TestFileIdentity detects.

func index(of any, name string) int {
	f, _ := reflect.TypeOf(of).Elem().FieldByName(name)
	return f.Index[0]
}

func pointerAt(of any, i int) reflect.Value {
	f := reflect.ValueOf(of).Elem().Field(i)
	return reflect.NewAt(f.Type(), f.Addr().UnsafePointer())
}

func value(of any, name string) reflect.Value { return pointerAt(of, index(of, name)).Elem() }

func fieldAt[T any](of any, i int) *T {
	return pointerAt(of, i).Interface().(*T) //nolint:errcheck // see above
}

func field[T any](of any, name string) *T { return fieldAt[T](of, index(of, name)) }
