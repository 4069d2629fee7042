package vmm_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine/cgroup"
	"github.com/cloister-dev/cloister/internal/engine/qemu/jail"
	"github.com/cloister-dev/cloister/internal/lib/confine/confinetest"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/vmm"
)

// TestWithoutQEMU checks that a node names the missing package.
func TestWithoutQEMU(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	ms := newHost(t).open(t)
	m := types.VM{ID: types.NewVMID(), Image: putImage(t, ms), Format: types.DiskRaw, CPUs: 1, MemoryBytes: 64 << 20, DiskBytes: 16 << 20}
	if _, err := ms.Put(t.Context(), m, nil); !errors.Is(err, errdefs.ErrUnsupported) || !strings.Contains(err.Error(), "package qemu-system-x86") {
		t.Errorf("%v; want ErrUnsupported that names the package", err)
	}
}

// TestNoPrivileges checks the privileges of a VM's QEMU process.
func TestNoPrivileges(t *testing.T) {
	h := newHost(t)
	ms := h.open(t)
	m := putGuest(t, ms, "one")
	do(t, ms, m.ID, types.VMStart, 0)
	confinetest.Check(t, "qemu-system-*", h.pid(m.ID))
	says, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", h.pid(m.ID)))
	for _, want := range []string{"CapPrm:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"} {
		if !strings.Contains(string(says), want) {
			t.Errorf("%s, %v; want %q", says, err, want)
		}
	}
	limits, err := os.ReadFile(fmt.Sprintf("/proc/%d/limits", h.pid(m.ID)))
	if !regexp.MustCompile(`Max locked memory +0 +0 `).Match(limits) {
		t.Errorf("%s, %v; want no locked memory", limits, err)
	}
	var groups []byte
	err = jail.InNetworkOf(h.pid(m.ID), func() (err error) { groups, err = os.ReadFile("/proc/sys/net/ipv4/ping_group_range"); return err })
	if string(groups) != "65528\t65528\n" {
		t.Errorf("groups that may ping: %q, %v; want only QEMU's", groups, err)
	}
}

// The upload is a FIFO, so that the conversion waits.
func TestConverterMatchesTheSecurityModel(t *testing.T) {
	newHost(t)
	dir := t.TempDir()
	from, to := filepath.Join(dir, "from"), filepath.Join(dir, "to")
	if err := errors.Join(unix.Mkfifo(from, 0o600), os.WriteFile(to, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	ctx, exited := context.WithCancelCause(t.Context())
	var converting sync.WaitGroup
	t.Cleanup(converting.Wait)
	converting.Go(func() { exited(vmm.Converter(filepath.Join(dir, "root"))(ctx, from, "vdi", to, 1<<20)) })
	for retry.Wait(ctx, 10*time.Millisecond) {
		for _, pid := range cgroup.Descendants(os.Getpid()) {
			if name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid)); string(name) != "qemu-img\n" {
				continue
			}
			confinetest.Check(t, "qemu-img", pid)
			if limits, err := os.ReadFile(fmt.Sprintf("/proc/%d/limits", pid)); !regexp.MustCompile(`Max data size +\d+ +\d+ `).Match(limits) {
				t.Errorf("%s, %v; want a memory limit", limits, err)
			}
			return
		}
	}
	t.Fatal(context.Cause(ctx))
}
