package main

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// A treeWorker changes one directory tree. What it does depends only on its seeds, so a guest that was never saved is its model.
type treeWorker struct {
	rng         *rand.Rand
	dirs, files []string
	open        []int
	mapped      [][]byte
	listings    []*os.File
	watcher     int
	names       int
	// trace has the results of the calls since the last command.
	trace []string
}

var treeWorkers [3]*treeWorker

// model runs "change SEED STEPS", "list PATH", "exact PATH", "read PATH", "fill PATH FILES" or "thin PATH FILES".
func model(args []string) string {
	number, _ := strconv.Atoi(args[len(args)-1])
	switch args[0] {
	case "change":
		seed, _ := strconv.ParseUint(args[1], 10, 64)
		return changeTrees(seed, number)
	case "read":
		return readConcurrently(args[1])
	case "fill", "thin":
		return fmt.Sprint(fillTree(args[1], number, args[0] == "thin"))
	}
	return strings.Join(listTree(args[1], args[0] == "exact", map[uint64]string{}), "\n")
}

func changeTrees(seed uint64, steps int) string {
	var running sync.WaitGroup
	for i := range treeWorkers {
		if treeWorkers[i] == nil {
			root := fmt.Sprint("/srv/tree", i)
			watcher, _ := unix.InotifyInit1(unix.IN_NONBLOCK)
			treeWorkers[i] = &treeWorker{dirs: []string{root}, watcher: watcher}
			_ = unix.Mkdir(root, 0o755)
		}
		w := treeWorkers[i]
		w.rng, w.trace = rand.New(rand.NewPCG(seed, uint64(i))), nil
		running.Go(func() {
			w.useHeld()
			for range steps {
				w.step()
			}
		})
	}
	running.Wait()
	return strings.Join(slices.Concat(treeWorkers[0].trace, treeWorkers[1].trace, treeWorkers[2].trace), "\n")
}

func (w *treeWorker) did(what string, err error) bool {
	w.trace = append(w.trace, fmt.Sprint(what, ": ", err))
	return err == nil
}

// useHeld uses the files that have stayed open, mapped, half listed or watched.
func (w *treeWorker) useHeld() {
	buf := make([]byte, 1<<16)
	for _, fd := range w.open {
		n, _ := unix.Pread(fd, buf, 0)
		_, err := unix.Pwrite(fd, []byte(strconv.Itoa(w.names)), 1)
		w.did(fmt.Sprintf("open file has %.4x", sha256.Sum256(buf[:max(n, 0)])), err)
	}
	for _, m := range w.mapped {
		m[0]++
		w.did(fmt.Sprint("mapping has ", m[0]), nil)
	}
	for _, dir := range w.listings {
		names, err := dir.Readdirnames(1)
		w.did(fmt.Sprint("listing has ", names), err)
	}
	n, err := unix.Read(w.watcher, buf)
	w.did(fmt.Sprint(n, " bytes of events"), err)
}

func (w *treeWorker) step() {
	w.names++
	pick := func(from []string) string { return from[w.rng.IntN(len(from))] }
	dir, fresh := pick(w.dirs), fmt.Sprint(pick(w.dirs), "/n\xff", w.names)
	files := append(slices.Clip(w.files), "/missing/file")
	file, other, text := pick(files), pick(files), strings.Repeat(strconv.Itoa(w.names), 1+w.rng.IntN(2000))
	created := false
	switch k := w.rng.IntN(100); {
	case k < 10 && w.did("mkdir "+fresh, unix.Mkdir(fresh, 0o755)):
		w.dirs = append(w.dirs, fresh)
	case k < 35:
		created = w.did("create "+fresh, writeAt(fresh, text, int64(k%2*20000)))
	case k < 47:
		created = w.did("link "+file, unix.Link(file, fresh))
	case k < 55:
		w.did("write "+file, writeAt(file, text, int64(k%2*9000)))
	case k < 67:
		w.did("unlink "+file, unix.Unlink(file))
		w.files = slices.DeleteFunc(w.files, func(f string) bool { return f == file })
	case k < 71:
		created = w.did("rename "+file, unix.Rename(file, fresh))
	case k < 75:
		w.did("replace or exchange "+other, unix.Renameat2(0, file, 0, other, uint(k%2*unix.RENAME_EXCHANGE)))
	case k < 79:
		w.moveDirectory(dir, pick([]string{fresh, pick(w.dirs)}))
	case k < 82 && dir != w.dirs[0]:
		w.did("rmdir "+dir, unix.Rmdir(dir))
	case k < 85:
		w.did("symlink "+fresh, unix.Symlink(text[:min(len(text), 1+w.names%300)], fresh))
	case k < 88:
		w.did("setxattr", unix.Setxattr(pick([]string{file, dir}), fmt.Sprint("user.", k), []byte(fresh), 0))
	case k < 92:
		w.did("attributes of "+file, errors.Join(unix.Chown(file, w.names, k), unix.Chmod(file, uint32(w.names&0o777)), unix.Truncate(file, int64(len(text)))))
	case k < 93:
		w.did("mkfifo "+fresh, unix.Mkfifo(fresh, 0o600))
	default:
		w.hold(file, dir)
	}
	if created {
		w.files = append(w.files, fresh)
	}
}

func (w *treeWorker) moveDirectory(from, to string) {
	if from == w.dirs[0] || !w.did("move "+from+" to "+to, unix.Rename(from, to)) {
		return
	}
	for _, names := range [][]string{w.dirs, w.files} {
		for i, name := range names {
			if strings.HasPrefix(name+"/", from+"/") {
				names[i] = to + name[len(from):]
			}
		}
	}
}

// hold starts or ends a use of a file or a directory.
func (w *treeWorker) hold(file, dir string) {
	fd, err := unix.Open(file, unix.O_RDWR, 0)
	if !w.did("open "+file, err) {
		return
	}
	w.did("lock", unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB))
	switch w.rng.IntN(5) {
	case 0:
		if m, err := unix.Mmap(fd, 0, 1, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED); w.did("map", err) {
			w.mapped = append(w.mapped, m)
		}
	case 1:
		_, err := unix.InotifyAddWatch(w.watcher, []string{file, dir}[w.names%2], unix.IN_MODIFY|unix.IN_CREATE|unix.IN_DELETE)
		w.did("watch", err)
	case 2:
		if f, err := os.Open(dir); w.did("list", err) {
			w.listings = append(w.listings, f)
		}
	default:
		if w.open = append(w.open, fd); len(w.open) < 8 {
			return
		}
		fd, w.open = w.open[0], w.open[1:]
	}
	_ = unix.Close(fd)
}

func writeAt(path, text string, offset int64) error {
	fd, err := unix.Open(path, unix.O_WRONLY|unix.O_CREAT, 0o644)
	if err != nil {
		return err
	}
	_, err = unix.Pwrite(fd, []byte(text), offset)
	return errors.Join(err, unix.Close(fd))
}

// listTree describes each file. With exact it adds what only a guest and its own clones share: the order, inode numbers and times.
func listTree(path string, exact bool, firstNames map[uint64]string) []string {
	var st unix.Statx_t
	if err := unix.Statx(0, path, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_ALL, &st); err != nil {
		return []string{err.Error()}
	}
	line := fmt.Sprintf("%q %o %d:%d links=%d same=%q %q", path, st.Mode, st.Uid, st.Gid, st.Nlink, firstNames[st.Ino], xattrsOf(path))
	if firstNames[st.Ino] = path; exact {
		line += fmt.Sprint(" ", st.Ino, st.Size, st.Blocks, st.Btime, st.Ctime, st.Mtime)
	}
	if kind := st.Mode & unix.S_IFMT; kind != unix.S_IFDIR && kind != unix.S_IFREG {
		target, _ := os.Readlink(path)
		return []string{line + target}
	}
	f, err := os.Open(path)
	if err != nil {
		return []string{err.Error()}
	}
	defer f.Close()
	if st.Mode&unix.S_IFMT == unix.S_IFREG {
		content, err := io.ReadAll(f)
		return []string{fmt.Sprintf("%s %.4x %v", line, sha256.Sum256(content), err)}
	}
	names, err := f.Readdirnames(0)
	if !exact {
		slices.Sort(names)
	}
	lines := []string{fmt.Sprint(line, " ", err)}
	for _, name := range names {
		lines = append(lines, listTree(path+"/"+name, exact, firstNames)...)
	}
	return lines
}

func xattrsOf(path string) (all []string) {
	buf := make([]byte, 1024)
	n, _ := unix.Llistxattr(path, buf)
	for name := range strings.FieldsFuncSeq(string(buf[:max(n, 0)]), func(r rune) bool { return r == 0 }) {
		n, _ := unix.Lgetxattr(path, name, buf)
		all = append(all, name+"="+string(buf[:max(n, 0)]))
	}
	slices.Sort(all)
	return all
}

// readConcurrently is "list" by several threads, which race to use each directory first.
func readConcurrently(path string) string {
	var running sync.WaitGroup
	results := make([]string, 3)
	for i := range results {
		running.Go(func() {
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			results[i] = model([]string{"list", path})
		})
	}
	running.Wait()
	return strings.Join(slices.Compact(results), "\n")
}

// fillTree creates small files, 50 in each directory. With thin it deletes every second one instead.
func fillTree(root string, files int, thin bool) (err error) {
	for i := 0; i < files && err == nil; i++ {
		dir := fmt.Sprint(root, "/", i/50)
		switch path := fmt.Sprint(dir, "/name-", i, ".js"); {
		case !thin:
			err = errors.Join(os.MkdirAll(dir, 0o755), writeAt(path, strconv.Itoa(i), 0))
		case i%2 == 0:
			err = unix.Unlink(path)
		}
	}
	return err
}
