package preflight

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/moby/sys/mountinfo"
)

// readLimit is the maximum number of bytes used from one file.
const readLimit = 8 << 20

// readFile returns at most readLimit bytes of a file; nil when it cannot be read.
func readFile(path string) []byte {
	data, err := os.ReadFile(path) //nolint:gosec // fixed paths of /proc, /sys and /etc
	if err != nil {
		return nil
	}
	return data[:min(len(data), readLimit)]
}

// readNumber reads a file that contains one number. It returns false if it does not.
func readNumber(path string) (int64, bool) { return parseNumber(readFile(path)) }

func parseNumber(data []byte) (int64, bool) {
	fields := bytes.Fields(data)
	if len(fields) == 0 {
		return 0, false
	}
	n, err := strconv.ParseInt(string(fields[0]), 10, 64)
	return n, err == nil
}

// version is a kernel version without the vendor suffix.
type version struct{ major, minor int }

func (v version) less(o version) bool {
	return v.major < o.major || (v.major == o.major && v.minor < o.minor)
}

func (v version) String() string { return fmt.Sprintf("%d.%d", v.major, v.minor) }

// parseVersion reads the start of a kernel release such as "6.1.0-13-amd64".
func parseVersion(release string) (version, bool) {
	head, rest, dotted := strings.Cut(strings.TrimSpace(release), ".")
	end := strings.IndexFunc(rest, func(r rune) bool { return r < '0' || r > '9' })
	if end >= 0 {
		rest = rest[:end]
	}
	major, err1 := strconv.ParseUint(head, 10, 16)
	minor, err2 := strconv.ParseUint(rest, 10, 16)
	return version{int(major), int(minor)}, dotted && err1 == nil && err2 == nil
}

// mounts returns this process's mounts, or nil if they cannot be read.
func mounts() []*mountinfo.Info {
	all, err := mountinfo.GetMounts(nil)
	if err != nil {
		return nil
	}
	return all
}

// lastPart returns what follows the last dot.
func lastPart(name string) string { return name[strings.LastIndexByte(name, '.')+1:] }
