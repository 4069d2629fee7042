package wire

import (
	"errors"
	"fmt"
	"reflect"
	"testing"
	"time"

	"connectrpc.com/connect"
	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// full returns a value with every field set to a non-zero value.
func full[T any](tb testing.TB) T {
	tb.Helper()
	var v T
	fill(tb, reflect.ValueOf(&v).Elem(), "v")
	return v
}

func fill(tb testing.TB, v reflect.Value, name string) {
	tb.Helper()
	if v.Type() == reflect.TypeFor[time.Time]() {
		v.Set(reflect.ValueOf(time.Unix(int64(len(name)), 0).UTC()))
		return
	}
	switch v.Kind() { //nolint:exhaustive // other kinds fail the test
	case reflect.Struct:
		for field := range v.Type().Fields() {
			fill(tb, v.FieldByIndex(field.Index), name+field.Name)
		}
	case reflect.String:
		v.SetString(name)
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Int64:
		v.SetInt(int64(len(name)))
	case reflect.Map:
		v.Set(reflect.ValueOf(map[string]string{name: name}))
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(tb, v.Elem(), name)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(tb, v.Index(0), name+"0")
	default:
		tb.Fatalf("%s: unsupported kind %v", name, v.Kind())
	}
}

// TestSandboxOverTheWire checks that a sandbox in any state survives the wire encoding unchanged.
func TestSandboxOverTheWire(t *testing.T) {
	for _, state := range types.States() {
		s := full[types.Sandbox](t)
		s.ID, s.State, s.AutoPauseKind, s.PausedKind = "abc", state, types.CheckpointFiles, types.CheckpointMemory
		s.RecoveryPoint.Kind = types.CheckpointFiles
		s.Emulated = false // the server derives it from the node
		got, err := SandboxFromWire(s.NodeID, SandboxToWire(&s))
		if diff := cmp.Diff(s, got); err != nil || diff != "" {
			t.Errorf("%s: %v (-want +got):\n%s", state, err, diff)
		}
	}
}

func TestRouteOverTheWire(t *testing.T) {
	r := full[types.Route](t)
	r.State = types.StatePaused
	if diff := cmp.Diff(r, RouteFromWire(RouteToWire(r))); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	n := full[types.NodeRoute](t)
	if diff := cmp.Diff(n, NodeRouteFromWire(NodeRouteToWire(n))); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// TestErrorKindOverTheWire checks that remote and in-process callers get the same kind of error.
func TestErrorKindOverTheWire(t *testing.T) {
	for _, k := range codeOfKind {
		err := ToConnectError(fmt.Errorf("while testing: %w", k.kind))
		far := FromNode("n", connect.NewError(connect.CodeOf(err), errors.New(err.Error())))
		if !errors.Is(err, k.kind) || !errors.Is(far, k.kind) {
			t.Errorf("%v: local error %v, remote error %v", k.kind, err, far)
		}
	}
}
