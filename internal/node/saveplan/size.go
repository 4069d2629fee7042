package saveplan

import (
	"cmp"
	"slices"
	"time"
)

const (
	// margin is the space that saves of memory leave for the journal and the next start, in bytes.
	margin = 64 << 20
	// overhead is the space of an empty checkpoint, in bytes.
	overhead = 128 << 10
	// A modest host writes bytesPerSecond, and needs timePerSave in one slot for each small sandbox.
	bytesPerSecond = 200 << 20
	timePerSave    = 500 * time.Millisecond
)

// Size is what the saves of a sandbox write, in bytes. The space of Files becomes free again when the guest stops. Memory is 0 if the
// engine cannot save it.
type Size struct{ Files, Memory int64 }

func (s Size) files() int64 { return s.Files + overhead }

func (s Size) total() int64 { return s.files() + s.Memory }

// backlog sums up the files of several sandboxes.
type backlog struct {
	count          int
	bytes, largest int64
}

func (b *backlog) add(s Size) {
	b.count, b.bytes, b.largest = b.count+1, b.bytes+s.Files, max(b.largest, s.Files)
}

// room returns the space in which they can be saved one after another.
func (b *backlog) room() int64 { return b.largest + int64(b.count)*overhead }

func duration(sandboxes int, bytes int64, slots int) time.Duration {
	return time.Duration(sandboxes)*timePerSave/time.Duration(slots) + time.Duration(float64(bytes)/bytesPerSecond*float64(time.Second))
}

// Forecast is the expected result of a plan.
type Forecast struct {
	// Of the Sandboxes, the disk has no room for the memory of FilesOnly, and none for the files of Unsaved.
	Sandboxes, FilesOnly, Unsaved int
	// Bytes and Time are what saving everything needs. Time is a rough estimate.
	Bytes int64
	Time  time.Duration
}

// Predict returns the forecast for sandboxes of the given sizes, with free bytes of disk space.
func Predict(sizes []Size, free int64, slots int) Forecast {
	f := Forecast{Sandboxes: len(sizes)}
	var files backlog
	var memory, saved int64
	for _, s := range slices.SortedFunc(slices.Values(sizes), func(a, b Size) int { return cmp.Compare(a.total(), b.total()) }) {
		files.add(s)
		switch memory += s.Memory; {
		case s.files() > free:
			f.Unsaved++
		case s.Memory > 0 && saved+s.total() > free-margin:
			f.FilesOnly++
		default:
			saved += s.Memory + overhead
		}
	}
	f.Bytes, f.Time = margin+memory+files.room(), duration(len(sizes), 2*files.bytes+memory, slots)
	return f
}
