package matrix_test

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
)

const (
	hostDir   = "host directory"
	lateMount = "subpath mounted while running"
)

// offer creates a volume from a new directory of the hosts. It is read-only for containers, which are the sandboxes with a template.
func (s *subject) offer(t *testing.T) (name, dir string) {
	t.Helper()
	name = s.newName()
	dir = filepath.Join(s.hostRoot, name)
	must(t, os.MkdirAll(dir+"/part", 0o700))
	_, err := s.api.CreateVolume(t.Context(), client.CreateVolumeRequest{Name: name, HostPath: dir, ReadOnly: s.template != ""})
	must(t, err)
	return name, dir
}

// checkShares checks that a sandbox sees the host's dir at a path, or that a deleted one has released the volume and left the directory.
func (s *subject) checkShares(t *testing.T, volume, dir, path string, e effect) {
	t.Helper()
	if e == deleted {
		s.cluster.Wait("the volume to be removed", func(ctx context.Context) bool { return s.api.DeleteVolume(ctx, volume) == nil })
	}
	must(t, os.WriteFile(dir+"/from-host", []byte(s.ID), 0o600))
	if e == deleted {
		return
	}
	if s.want(t, "read", path+"/from-host", s.ID); s.template == "" {
		s.want(t, "write", path+"/from-guest", "")
		must(t, os.Remove(dir+"/from-guest"))
	}
}

func withHostDir() feature {
	var name, dir string
	return feature{
		name: hostDir,
		request: func(t *testing.T, s *subject) {
			t.Helper()
			name, dir = s.offer(t)
			s.request.VolumeMounts = append(s.request.VolumeMounts, volumeMount{name, "/host"})
		},
		check: func(t *testing.T, _, result *subject, e effect) {
			t.Helper()
			result.checkShares(t, name, dir, "/host", e)
		},
	}
}

func withLateMount() feature {
	var name, dir string
	return feature{
		name: lateMount,
		setup: func(t *testing.T, s *subject) {
			t.Helper()
			name, dir = s.offer(t)
			_, err := s.api.MountVolume(t.Context(), s.ID, client.VolumeMount{Volume: name, SubPath: "part", Path: "/late"})
			must(t, err)
		},
		check: func(t *testing.T, _, result *subject, e effect) {
			t.Helper()
			result.checkShares(t, name, dir+"/part", "/late", e)
		},
	}
}

// withRemovedMount deletes the volume too, which a reservation would prevent.
func withRemovedMount() feature {
	var name, dir string
	return feature{
		name: "removed mount",
		request: func(t *testing.T, s *subject) {
			t.Helper()
			name, dir = s.offer(t)
			s.request.VolumeMounts = append(s.request.VolumeMounts, volumeMount{name, "/removed"})
		},
		setup: func(t *testing.T, s *subject) {
			t.Helper()
			s.checkShares(t, name, dir, "/removed", unchanged)
			_, err := s.api.UnmountVolume(t.Context(), s.ID, "/removed")
			must(t, err)
			must(t, s.api.DeleteVolume(t.Context(), name))
			// A create from a snapshot repeats the request.
			s.request.VolumeMounts = slices.DeleteFunc(s.request.VolumeMounts, func(m volumeMount) bool { return m == volumeMount{name, "/removed"} })
		},
		check: func(t *testing.T, _, result *subject, e effect) {
			t.Helper()
			if e == deleted {
				return
			}
			if _, got := result.call(t, "read", "/removed/from-host"); !strings.Contains(got, "no such file") {
				t.Errorf("reading from the removed mount: %q", got)
			}
		},
	}
}
