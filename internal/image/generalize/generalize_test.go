package generalize

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// system creates the files of a system that has booted. The content of a file names its kind.
const system = `mkdir root; cd root
put() { mkdir -p "$(dirname "$2")"; echo "<$1>" > "$2"; }
put id etc/machine-id; put id var/lib/dbus/machine-id; put id var/log/journal/0123/system@1.journal~
put key etc/ssh/ssh_host_rsa_key; put state 'var/lib/cloud/instances/vm1/scripts/user data'; put state var/log/cloud-init.log
put program usr/bin/cloud-init; put lesson home/notes; put deleted solution
ln -s /home var/lib/cloud/instances/vm1/link; ln -s instances/vm1 var/lib/cloud/instance
`

const partitionStart, partitionBytes = 64 * sector, 8 << 20

func mbr() []byte {
	head := make([]byte, partitionStart)
	copy(head[510:], "\x55\xaa")
	binary.LittleEndian.PutUint32(head[454:], partitionStart/sector)
	binary.LittleEndian.PutUint32(head[458:], partitionBytes/sector)
	return head
}

func gpt() []byte {
	head := make([]byte, partitionStart)
	copy(head[510:], "\x55\xaaEFI PART")
	binary.LittleEndian.PutUint64(head[3*sector+32:], partitionStart/sector)
	binary.LittleEndian.PutUint64(head[3*sector+40:], (partitionStart+partitionBytes)/sector-1)
	return head
}

// toolFor runs the real programs. Its first full check discards nothing, as happens on the disk of a VM that has booted.
func toolFor(file string) Tool {
	checked := false
	return func(ctx context.Context, input, program string, args ...string) (string, int, error) {
		if program == "e2fsck" && args[0] == "-f" && !checked {
			args, checked = []string{"-f", "-p"}, true
		}
		cmd := exec.CommandContext(ctx, program, append(args, file)...)
		cmd.Stdin = strings.NewReader(input)
		out, _ := cmd.CombinedOutput() // the exit code shows a failure
		return string(out), cmd.ProcessState.ExitCode(), nil
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestDisk(t *testing.T) {
	t.Setenv("PATH", "/usr/bin:/usr/sbin:/bin:/sbin")
	const everything = "id key state lesson deleted"
	for name, test := range map[string]struct {
		head                 []byte
		shell, debugfs, want string
	}{
		"GPT":                 {head: gpt(), want: "lesson"},
		"MBR and power loss":  {head: mbr(), debugfs: "feature needs_recovery", want: "lesson"},
		"cloud-init disabled": {shell: "put x etc/cloud/cloud-init.disabled", want: "key lesson"},
		"cloud-init removed":  {shell: "rm usr/bin/cloud-init", want: "key lesson"},
		"separate /var":       {shell: "put x etc/cloud/cloud.cfg; mv var elsewhere; mkdir var", want: everything},
		"no system":           {shell: "mv etc backup", want: everything},
		"damaged":             {debugfs: "unlink home", want: everything},
		"unknown feature":     {debugfs: "feature FEATURE_I30", want: everything},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			cmd := exec.CommandContext(t.Context(), "sh", "-ec", system+test.shell+`
				mke2fs -q -t ext4 -b 4096 -d . ../fs 8M; printf 'rm solution\n%s\n' "$0" | debugfs -w -f - ../fs`, test.debugfs)
			cmd.Dir = dir
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Fatalf("%v: %s", err, out)
			}
			before := bytes.Join([][]byte{test.head, must(os.ReadFile(filepath.Join(dir, "fs"))), []byte("end")}, nil)
			disk, scratch := must(os.CreateTemp(dir, "")), must(os.CreateTemp(dir, ""))
			defer func() { _, _ = disk.Close(), scratch.Close() }()
			must(disk.Write(before))
			err := Disk(t.Context(), disk, scratch, toolFor(scratch.Name()))
			after := must(os.ReadFile(disk.Name()))
			if test.want == everything {
				if errors.Is(err, ErrUnchanged) == (name == "no system") || !bytes.Equal(before, after) {
					t.Errorf("%v; want an unchanged disk", err)
				}
				return
			}
			if err != nil || !bytes.HasPrefix(after, test.head) || !bytes.HasSuffix(after, []byte("end")) {
				t.Fatalf("%v; want changes only inside the file system", err)
			}
			for kind := range strings.FieldsSeq(everything) {
				if got := bytes.Contains(after, []byte("<"+kind+">")); got != strings.Contains(test.want, kind) {
					t.Errorf("the disk contains %q: %t", kind, got)
				}
			}
			must(scratch.WriteAt(after[len(test.head):], 0))
			if out, code, _ := toolFor(scratch.Name())(t.Context(), "", "e2fsck", "-fn"); code != 0 {
				t.Error(out)
			}
		})
	}
}

func TestOtherFileSystems(t *testing.T) {
	for name, test := range map[string]struct {
		magic    string
		at, size int64
		rejected bool
	}{
		"XFS":      {"XFSB", 0, partitionBytes, true},
		"Btrfs":    {"_BHRfS_M", 0x10040, partitionBytes, true},
		"LVM":      {"LABELONE", sector, partitionBytes, true},
		"LUKS":     {"LUKS\xba\xbe", 0, partitionBytes, true},
		"unknown":  {"?", 0, 1 << 30, true},
		"NTFS":     {"NTFS    ", 3, 1 << 30, false},
		"EFI":      {"FAT32   ", 82, 1 << 30, false},
		"reserved": {"", 0, 16 << 20, false},
	} {
		disk, head := must(os.CreateTemp(t.TempDir(), "")), mbr()
		binary.LittleEndian.PutUint32(head[458:], uint32(test.size/sector))
		must(disk.Write(head))
		must(disk.WriteAt([]byte(test.magic), partitionStart+test.at))
		must(disk.WriteAt([]byte("end"), partitionStart+test.size))
		if err := errors.Join(Disk(t.Context(), disk, nil, nil), disk.Close()); errors.Is(err, ErrUnchanged) != test.rejected || (err != nil) != test.rejected {
			t.Errorf("%s: %v; want it rejected: %t", name, err, test.rejected)
		}
	}
}

func FuzzPartitions(f *testing.F) {
	f.Add(mbr()[:sector], uint32(1<<30))
	f.Add(gpt()[:4*sector], uint32(1<<30))
	f.Fuzz(func(t *testing.T, head []byte, size uint32) {
		var start table
		copy(start[:], head)
		total := int64(0)
		for _, p := range start.partitions(int64(size)) {
			if total += p.size; p.start < 0 || p.size < 0 || max(total, p.end()) > int64(size) {
				t.Fatalf("partition %+v on a disk of %d bytes", p, size)
			}
		}
	})
}

func FuzzListing(f *testing.F) {
	f.Add("/2/040755/0/0/..//\n/12/100644/0/0/a b/3/\n/13/100644/0/0/a\"\nb/3/\n")
	f.Fuzz(func(t *testing.T, text string) {
		for name := range parseListing(text) {
			if strings.ContainsAny(name, "/\"\r\n") || name == ".." {
				t.Fatalf("the name %q is unsafe in a script", name)
			}
		}
	})
}
