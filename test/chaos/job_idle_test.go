package chaos

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/node/loopfs"
	"github.com/cloister-dev/cloister/test/harness"
)

// usage is what a host uses. Descriptors and memory are the daemon's. imageMiB is the space that its storage image takes from the disk.
type usage struct{ processes, mounts, descriptors, memoryMiB, diskMiB, imageMiB int }

// measure returns the highest usage of the hosts, once the default template is built.
func (j *job) measure() (most usage) {
	api := j.cluster.Client()
	j.cluster.Wait("the default template", func(ctx context.Context) bool {
		t, err := api.GetTemplate(ctx, "base")
		return err == nil && len(t.Builds) > 0 && t.Builds[0].ImageDigest != ""
	})
	for _, m := range j.hosts() {
		a, b := most, usageOf(m)
		most = usage{
			max(a.processes, b.processes), max(a.mounts, b.mounts), max(a.descriptors, b.descriptors), max(a.memoryMiB, b.memoryMiB), max(a.diskMiB, b.diskMiB),
			max(a.imageMiB, b.imageMiB),
		}
	}
	return most
}

func usageOf(m *harness.Machine) usage {
	proc := fmt.Sprint("/proc/", daemonPID(m))
	mounts, _ := os.ReadFile(proc + "/mountinfo")
	descriptors, _ := os.ReadDir(proc + "/fd")
	status, _ := os.ReadFile(proc + "/status")
	_, anonymous, _ := strings.Cut(string(status), "RssAnon:")
	kib, _ := strconv.Atoi(strings.Fields(anonymous + " 0")[0])
	storage := allocated(filepath.Join(m.DataDir(), "storage.img"))
	return usage{len(m.Processes()), strings.Count(string(mounts), " "+m.Dir+"/"), len(descriptors), kib >> 10, int(diskOf(m) >> 20), int(storage >> 20)}
}

// allocated returns the disk space of a file in bytes, or 0 if it does not exist.
func allocated(path string) int64 {
	var st syscall.Stat_t
	if syscall.Lstat(path, &st) != nil {
		return 0
	}
	return st.Blocks * 512
}

// diskOf returns the size of a host's files, without its logs and its caches that have a limit. checkImages covers the images. The
// balloon stands for space that the storage image has returned.
func diskOf(m *harness.Machine) (bytes int64) {
	bounded := []string{"cloister.log", "storage.img", "node/balloon", "server/audit", "server/store/member/wal", "node/images"}
	_ = filepath.WalkDir(m.DataDir(), func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return nil //nolint:nilerr // it has just been deleted
		}
		switch skip := slices.Contains(bounded, strings.TrimPrefix(path, m.DataDir()+"/")); {
		case skip && d.IsDir():
			return fs.SkipDir
		case !skip:
			bytes += allocated(path)
		}
		return nil
	})
	return bytes
}

// exceeds reports whether u is more than the idle usage, and what may remain of any amount of work.
func (u usage) exceeds(idle usage) bool {
	const surplusMiB = 5 << 10 // an image returns a surplus of 4 GiB, and XFS has metadata
	parked := config.Default().PrestartedSentries
	return u.processes > idle.processes+parked+1 || u.mounts > idle.mounts || u.descriptors > idle.descriptors+3*parked ||
		u.memoryMiB > idle.memoryMiB+96 || u.diskMiB > idle.diskMiB+64 || u.imageMiB > max(idle.imageMiB, loopfs.MinHeadroom>>20)+surplusMiB
}

// cleanUp deletes the job's templates, and waits until each host is back at its idle usage.
func (j *job) cleanUp(idle usage) {
	ctx := j.t.Context()
	for _, project := range jobProjects() {
		api := j.cluster.Client().WithProject(project)
		if n, err := api.CountSandboxes(ctx, client.ListSandboxesOptions{States: []string{"running", "paused"}}); n > 0 || err != nil {
			j.t.Errorf("project %s has %d sandboxes left: %v", project, n, err)
		}
		templates, err := api.ListTemplates(ctx)
		j.must(err)
		for _, t := range templates {
			if t.Project == project {
				j.must(api.DeleteTemplate(ctx, t.ID))
			}
		}
	}
	began, leaks := time.Now(), j.findLeaks(idle)
	for leaks != nil && time.Since(began) < staleAfter && pause(ctx, 2*time.Second) {
		leaks = j.findLeaks(idle)
	}
	for _, m := range j.hosts() {
		j.t.Logf("%s after %s: %+v; idle: %+v", m.Name, time.Since(began).Round(time.Second), usageOf(m), idle)
	}
	if leaks != nil {
		j.t.Error(leaks)
	}
}

func (j *job) findLeaks(idle usage) error {
	var errs []error
	for _, m := range j.hosts() {
		if _, ok := alive(daemonPID(m)); !ok {
			errs = append(errs, fmt.Errorf("the daemon of %s has exited", m.Name))
		}
		if usageOf(m).exceeds(idle) {
			errs = append(errs, fmt.Errorf("%s is not back at its idle usage", m.Name))
		}
		dead, err := harness.DeadConnections(m.Namespace(), m.Range())
		if errs = append(errs, err, checkImages(m)); len(dead) > 0 {
			errs = append(errs, fmt.Errorf("%s tracks %d connections of dead guests, such as %s", m.Name, len(dead), dead[0]))
		}
		saved := checkpoints(m)
		maps.DeleteFunc(saved, func(name string, _ time.Duration) bool { return strings.HasPrefix(name, partialPrefix) }) // they expire
		node, _ := j.cluster.Node(j.t.Context(), m)                                                                       // after an error, no guest counts as warm
		warm := min(node.Warm, config.Default().PoolMin)                                                                  // of the default template, which is in use since the first sandbox
		if guests := sentries([]*harness.Machine{m})[m.Name]; len(guests) > warm || len(saved) > 0 {
			errs = append(errs, fmt.Errorf("%s has the guests %v and the checkpoints %v", m.Name, guests, saved))
		}
	}
	return errors.Join(errs...)
}

// checkImages allows the default template, and the builder's cache of pulled images.
func checkImages(m *harness.Machine) error {
	const cachedBases = 16
	records, _ := filepath.Glob(filepath.Join(m.DataDir(), "node", "images", "images", "*", "image.json"))
	for _, name := range records {
		text, _ := os.ReadFile(name)
		if im, err := store.ParseRecord(text); err == nil && im.Base != "" {
			return fmt.Errorf("%s has the image %s of a deleted template", m.Name, im.Digest)
		}
	}
	if len(records) > cachedBases+1 {
		return fmt.Errorf("%s has %d images", m.Name, len(records))
	}
	return nil
}
