package sshd

import (
	"encoding/binary"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/crypto/ssh"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/seedtest"
)

// TestSFTPMatchesOpenSSH sends the same random requests to both servers, and compares each response and the files after it.
func TestSFTPMatchesOpenSSH(t *testing.T) {
	seed := seedtest.Seed(t, "TEST_SEED")
	defer unix.Umask(unix.Umask(0o002))
	c := logIn(t, startServer(t)("right"))
	for round := range uint64(40) {
		t.Run(strconv.FormatUint(round, 10), func(t *testing.T) {
			want, got := openSSHPeer(t), ownPeer(t, c)
			want.Rand, got.Rand = rand.New(rand.NewPCG(seed, round)), rand.New(rand.NewPCG(seed, round))
			for range 200 {
				if diff := cmp.Diff(want.step(), got.step()); diff != "" {
					t.Fatalf("-OpenSSH +ours:\n%s", diff)
				}
			}
		})
	}
}

func TestSFTPDeletesOnlyTheRequestedType(t *testing.T) {
	p := ownPeer(t, logIn(t, startServer(t)("right")))
	for request, name := range map[string]string{"rmdir": "/b", "remove": "/a/a"} {
		response := p.call(request, p.root+name)
		if _, err := os.Stat(p.root + name); err != nil || response == "status 0" {
			t.Errorf("%s %s: %s, %v", request, name, response, err)
		}
	}
}

func TestSFTPListsALargeDirectory(t *testing.T) {
	p := ownPeer(t, logIn(t, startServer(t)("right")))
	for i := range 1000 {
		must(t, os.Link(p.root+"/b", fmt.Sprintf("%s/a/a/%0255d", p.root, i)))
	}
	if got := strings.Count(p.list(p.root+"/a/a"), "\n"); got != 1002 {
		t.Errorf("%d entries, want 1000 and the two with dots", got)
	}
}

// sftpPeer is a client of one server, with its own directory. It sends raw packets, because libraries emulate and retry requests.
type sftpPeer struct {
	*rand.Rand

	t       *testing.T
	in      io.Writer
	out     io.Reader
	root    string
	handles []string
	unread  []byte // of the last response
}

func openSSHPeer(t *testing.T) *sftpPeer {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "/usr/lib/openssh/sftp-server")
	in, err := cmd.StdinPipe()
	must(t, err)
	out, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	return newPeer(t, in, out)
}

func ownPeer(t *testing.T, c *ssh.Client) *sftpPeer {
	t.Helper()
	s, err := c.NewSession()
	must(t, err)
	t.Cleanup(func() { _ = s.Close() })
	in, err := s.StdinPipe()
	must(t, err)
	out, err := s.StdoutPipe()
	must(t, err)
	must(t, s.RequestSubsystem("sftp"))
	return newPeer(t, in, out)
}

func newPeer(t *testing.T, in io.Writer, out io.Reader) *sftpPeer {
	t.Helper()
	p := &sftpPeer{t: t, in: in, out: out, root: t.TempDir()}
	must(t, os.MkdirAll(p.root+"/a/a", 0o755))
	must(t, os.WriteFile(p.root+"/b", []byte("notes"), 0o644))
	p.call("init")
	return p
}

var sftpTypes = map[string]byte{
	"init": 1, "open": 3, "close": 4, "read": 5, "write": 6, "lstat": 7, "fstat": 8, "setstat": 9, "fsetstat": 10, "opendir": 11, "readdir": 12,
	"remove": 13, "mkdir": 14, "rmdir": 15, "realpath": 16, "stat": 17, "rename": 18, "readlink": 19, "symlink": 20,
}

func encode(fields ...any) (out []byte) {
	for _, f := range fields {
		if text, ok := f.(string); ok {
			out, f = binary.BigEndian.AppendUint32(out, uint32(len(text))), []byte(text)
		}
		out, _ = binary.Append(out, binary.BigEndian, f)
	}
	return out
}

// call returns the parts of a response that do not depend on the time, or on the server's choices.
func (p *sftpPeer) call(request string, args ...any) string {
	const id = uint32(3) // also the version of init
	head := encode(sftpTypes[request], id)
	if head[0] == 0 {
		head = encode(byte(200), id, request)
	}
	_, err := p.in.Write(encode(string(head) + string(encode(args...))))
	must(p.t, err)
	var length uint32
	must(p.t, binary.Read(p.out, binary.BigEndian, &length))
	p.unread = make([]byte, min(length, 256<<10)) // the limit of clients
	_, err = io.ReadFull(p.out, p.unread)
	must(p.t, err)
	switch p.take(5)[0] {
	case 101:
		return fmt.Sprint("status ", p.number())
	case 102:
		p.handles = append(p.handles, p.text())
		return "handle"
	case 104:
		var names strings.Builder
		for range p.number() {
			name, long, attributes := p.text(), strings.Fields(p.text()), p.attributes()
			if request == "readdir" { // clients parse the mode, the owner and the size
				name += fmt.Sprint(long[:5], len(long), attributes)
			}
			names.WriteString(name + "\n")
		}
		return names.String()
	case 105:
		return p.attributes()
	}
	if strings.Contains(request, "statvfs") { // without the free space
		return fmt.Sprintf("%x %x", p.unread[:24], p.unread[72:])
	}
	return fmt.Sprintf("%q", p.unread)
}

func (p *sftpPeer) take(n uint32) (b []byte) {
	b, p.unread = p.unread[:n], p.unread[n:]
	return b
}

func (p *sftpPeer) number() uint32 { return binary.BigEndian.Uint32(p.take(4)) }
func (p *sftpPeer) text() string   { return string(p.take(p.number())) }

// latestTime is after the times that requests set, and before the present.
const latestTime = 1_000_000_000

func (p *sftpPeer) attributes() string {
	if p.number() == 0 {
		return ""
	}
	size, uid, gid, mode, _, modified := p.take(8), p.number(), p.number(), p.number(), p.number(), p.number()
	return fmt.Sprintf("%x %d:%d %o %d", size, uid, gid, mode, min(modified, latestTime))
}

func (p *sftpPeer) list(dir string) string {
	if response := p.call("opendir", dir); response != "handle" {
		return response
	}
	var entries []string
	for handle := p.pop(); ; {
		response := p.call("readdir", handle)
		if strings.HasPrefix(response, "status") {
			slices.Sort(entries)
			return strings.Join(entries, "") + response + p.call("close", handle)
		}
		entries = slices.AppendSeq(entries, strings.Lines(response))
	}
}

func (p *sftpPeer) pop() (handle string) {
	if n := len(p.handles) - 1; n >= 0 {
		handle, p.handles = p.handles[n], p.handles[:n]
	}
	return handle
}

func (p *sftpPeer) pick(all ...string) string { return all[p.IntN(len(all))] }

// path cannot leave the root, because all links point downwards.
func (p *sftpPeer) path() string {
	name := func() string { return "/" + p.pick("a", "b", "c") }
	return p.root + name() + p.pick("", "", "", "", "", name(), name(), name(), "/", "/.", "/.."+name(), name()+name(), "/"+strings.Repeat("n", 256))
}

func (p *sftpPeer) newAttributes() []byte {
	flags := p.Uint32N(16)
	out := encode(flags)
	for bit, field := range [][]byte{
		encode(p.Uint64N(20)), encode(p.Uint32N(2), p.Uint32N(2)*54321), encode(p.Uint32N(0o10000) | 0o700), encode(uint32(1), p.Uint32N(latestTime)),
	} {
		if flags>>bit&1 == 1 {
			out = append(out, field...)
		}
	}
	return out
}

// step sends a random request, and describes it, the response and all files.
func (p *sftpPeer) step() []string {
	handle := p.pick(append([]string{"unknown"}, p.handles...)...)
	all := [][]any{
		{"open", p.path(), p.Uint32N(64), p.newAttributes()},
		{"open", p.path(), uint32(11), uint32(0)}, // read, write and create
		{"read", handle, p.Uint64N(12), p.Uint32N(12)},
		{"read", handle, p.Uint64N(2) << 63, uint32(1<<32 - 1)},
		{"write", handle, p.Uint64N(12), p.pick("", "x", "some text")},
		{p.pick("fstat", "fstat", "readdir", "fsync@openssh.com", "fstatvfs@openssh.com"), handle},
		{"fsetstat", handle, p.newAttributes()},
		{p.pick("setstat", "lsetstat@openssh.com"), p.path(), p.newAttributes()},
		{"mkdir", p.path(), p.newAttributes()},
		{p.pick("stat", "lstat", "readlink", "statvfs@openssh.com", "unknown"), p.path()},
		{p.pick("realpath", "expand-path@openssh.com"), p.pick(p.path(), p.path(), p.path(), p.pick("", "/..", "~", "~/new", "~daemon", "~missing/a"))},
		{"remove", p.path()},
		{"rmdir", p.path()},
		{p.pick("rename", "rename", "posix-rename@openssh.com", "hardlink@openssh.com"), p.path(), p.path()},
		{"symlink", p.pick("a", "b", "c", "a/b", "a/", p.root+"/a"), p.path()},
		{"users-groups-by-id@openssh.com", string(encode(uint32(0), uint32(54321))), string(encode(p.Uint32N(9)))},
		{p.pick("list", "close", "copy"), p.path()},
	}
	request := all[p.IntN(len(all))]
	var response string
	switch name := fmt.Sprint(request[0]); name {
	case "list":
		response = p.list(fmt.Sprint(request[1]))
	case "close":
		handle = p.pop()
		response = p.call(name, handle) + p.call(name, handle)
	case "copy":
		response = p.copyData()
	default:
		response = p.call(name, request[1:]...)
	}
	if request[1] == handle {
		request[1] = slices.Index(p.handles, handle)
	}
	return strings.Split(strings.ReplaceAll(fmt.Sprintf("%v: %s\n%s", request, response, p.tree()), p.root, ""), "\n")
}

// copyData copies a file as sftp's cp does.
func (p *sftpPeer) copyData() string {
	if response := p.call("open", p.path(), uint32(1), uint32(0)); response != "handle" {
		return response
	}
	from := p.pop()
	p.call("open", p.root+"/copy", uint32(10), uint32(0))
	return p.call("copy-data", from, p.Uint64N(3), uint64(0), p.pop(), p.Uint64N(3))
}

func (p *sftpPeer) tree() string {
	var out strings.Builder
	must(p.t, filepath.WalkDir(p.root, func(path string, entry fs.DirEntry, err error) error {
		var s unix.Stat_t
		must(p.t, unix.Lstat(path, &s))
		content, _ := os.Readlink(path)
		if entry.Type().IsRegular() {
			data, err := os.ReadFile(path)
			must(p.t, err)
			content = string(data)
		}
		fmt.Fprintf(&out, "%s %o %d:%d %d %d %q\n", path, s.Mode, s.Uid, s.Gid, s.Nlink, min(s.Mtim.Sec, latestTime), content)
		return err
	}))
	return out.String()
}
