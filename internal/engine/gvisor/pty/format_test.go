package pty

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// TestCheckpointFormat pins the names of the types and fields that checkpoints contain.
func TestCheckpointFormat(t *testing.T) {
	got := map[string]string{}
	for _, s := range savedTypes() {
		got[s.StateTypeName()] = strings.Join(s.StateFields(), " ")
	}
	want := map[string]string{
		"cloister.pty.devpts":       "",
		"cloister.pty.filesystem":   "Filesystem minor",
		"cloister.pty.directory":    "InodeAttrs InodeWatches OrderedChildren locks replicaMode multiplexerMode owner group limit terminals",
		"cloister.pty.device":       "InodeAttrs InodeWatches locks dir terminal",
		"cloister.pty.terminal":     "tty replica masterQueue replicaQueue line size replicas deserted hungUp locked exclusive",
		"cloister.pty.file":         "LockFD fd device terminal",
		"cloister.ldisc.Discipline": "termios waiting input complete literal erasing output echoes column lineColumn stopped suspended inputOff packet status",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}
