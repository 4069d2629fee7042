// Package private lists every unexported field, function and variable of gVisor that Cloister uses. No other package may reach one.
//
// Neither the compiler nor the linker checks these names. TestMatchesGVisor compares each with gVisor's source, and a field is checked again
// at its first use. Callers take the locks that gVisor documents.
package private

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"unsafe"
)

const modulePrefix = "gvisor.dev/gvisor/"

// member locates a field. It is safe for concurrent use.
type member struct {
	// owner is a struct's package path below gVisor's module, and its name. path may lead through nested structs, but through no pointer.
	owner, path string
	want        reflect.Type // nil if gVisor does not export the type
	found       atomic.Pointer[location]
}

type location struct {
	owner, field reflect.Type // owner is the pointer type
	offset       uintptr
}

var members []*member //nolint:gochecknoglobals // constant after initialization

func newMember(owner, path string, want reflect.Type) *member {
	members = append(members, &member{owner: owner, path: path, want: want})
	return members[len(members)-1]
}

// Field is an unexported field of type T.
type Field[T any] struct{ *member }

func field[T any](owner, path string) Field[T] {
	return Field[T]{newMember(owner, path, reflect.TypeFor[T]())}
}

// Of returns the field of the struct that owner points to. It panics if that is another struct.
func (f Field[T]) Of(owner any) *T { return (*T)(f.Pointer(owner)) }

// At is Of without the check. Preconditions: Bind has succeeded for the struct at p.
func (f Field[T]) At(p unsafe.Pointer) *T { return (*T)(unsafe.Add(p, f.Offset())) } //nolint:gosec // within the struct

// Opaque is a field whose type is unexported too.
type Opaque struct{ *member }

// opaque declares such a field. The last argument is its type as gVisor's package spells it, which only TestMatchesGVisor reads.
func opaque(owner, path, _ string) Opaque { return Opaque{newMember(owner, path, nil)} }

// mirrored declares a field whose unexported type has the layout of T. unsafe.Pointer stands for any pointer.
func mirrored[T any](owner, path, _ string) Field[T] { return Field[T]{newMember(owner, path, nil)} }

// Value returns the field, which can be set.
func (o Opaque) Value(owner any) reflect.Value {
	p := o.Pointer(owner)
	return reflect.NewAt(o.found.Load().field, p).Elem()
}

// Get returns the field's value.
func (o Opaque) Get(owner any) any { return o.Value(owner).Interface() }

// Locker returns a field that is a mutex.
func (o Opaque) Locker(owner any) sync.Locker {
	return o.Value(owner).Addr().Interface().(sync.Locker) //nolint:errcheck // the declaration names the type
}

// In reports whether owner points to the struct that has the field.
func (m *member) In(owner any) bool { return m.belongsTo(reflect.TypeOf(owner)) }

func (m *member) belongsTo(t reflect.Type) bool {
	if l := m.found.Load(); l != nil {
		return l.owner == t
	}
	pkg, name, _ := strings.Cut(m.owner, ".")
	return t != nil && t.Kind() == reflect.Pointer && t.Elem().Name() == name && strings.TrimPrefix(t.Elem().PkgPath(), modulePrefix) == pkg
}

// Pointer returns the field's address. It panics if owner points to another struct.
func (m *member) Pointer(owner any) unsafe.Pointer {
	v := reflect.ValueOf(owner)
	if l := m.found.Load(); l == nil || l.owner != v.Type() {
		if err := m.bind(v.Type()); err != nil {
			panic(err)
		}
	}
	return unsafe.Add(v.UnsafePointer(), m.Offset()) //nolint:gosec // within the struct
}

// Offset returns the field's offset. Preconditions: Bind has succeeded for its struct.
func (m *member) Offset() uintptr { return m.found.Load().offset }

func (m *member) bind(owner reflect.Type) error {
	if !m.belongsTo(owner) {
		return fmt.Errorf("field %s of %s: got a %v", m.path, m.owner, owner)
	}
	l := &location{owner: owner, field: owner.Elem()}
	for name := range strings.SplitSeq(m.path, ".") {
		var f reflect.StructField
		if l.field.Kind() == reflect.Struct {
			f, _ = l.field.FieldByName(name)
		}
		if len(f.Index) != 1 {
			return fmt.Errorf("%s has no field %s", m.owner, m.path)
		}
		l.field, l.offset = f.Type, l.offset+f.Offset
	}
	if m.want != nil && l.field != m.want {
		return fmt.Errorf("field %s of %s has type %v, not %v", m.path, m.owner, l.field, m.want)
	}
	m.found.Store(l)
	return nil
}

// Bind checks all listed fields of the structs that owners point to. Their accessors cannot panic afterwards.
func Bind(owners ...any) error {
	var errs []error
	for _, owner := range owners {
		listed := false
		for _, m := range members {
			if m.In(owner) {
				listed, errs = true, append(errs, m.bind(reflect.TypeOf(owner)))
			}
		}
		if !listed {
			errs = append(errs, fmt.Errorf("%T has no listed field", owner))
		}
	}
	return errors.Join(errs...)
}
