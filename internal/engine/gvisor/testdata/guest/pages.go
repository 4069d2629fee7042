package main

import (
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"sync/atomic"
	"syscall"
	"unsafe"

	"github.com/cloister-dev/cloister/internal/lib/workingset"
)

const page = 4096

// areas are anonymous memory, a private mapping of a file, and shared memory. sibling is a forked process that has the first one's
// initial content.
var (
	areas   [][]byte
	sibling uintptr
	churned atomic.Int64
	damaged atomic.Bool
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func anonymous(size, flags int) []byte {
	return must(syscall.Mmap(-1, 0, size, syscall.PROT_READ|syscall.PROT_WRITE, flags|syscall.MAP_ANON))
}

func address(b []byte) uintptr { return uintptr(unsafe.Pointer(&b[0])) }

// pages runs the commands on memory. Except for churn, their effects depend only on their arguments.
func pages(args []string) string {
	n, _ := strconv.Atoi(args[len(args)-1])
	switch args[0] {
	case "map": // MiB
		mapAreas(n << 20)
	case "scatter": // touches every other page of so many MiB
		areas = append(areas, anonymous(n<<20, syscall.MAP_PRIVATE))
		for i := 0; i < n<<20; i += 2 * page {
			areas[len(areas)-1][i] = byte(i/page) | 1
		}
	case "fork":
		sibling = forkSleeper()
	case "change": // seed
		changeAreas(rand.New(rand.NewPCG(uint64(n), 0)))
	case "record": // a PID, or 0 to stop
		if _, _, errno := syscall.Syscall(syscall.SYS_PRCTL, workingset.Option, uintptr(n), 0); errno != 0 {
			return errno.Error()
		}
	case "setuid":
		must(0, syscall.Setuid(n))
	case "rewrite": // every nth page
		for i := 0; i < len(areas[0]); i += max(n, 1) * page {
			areas[0][i]++
		}
	case "drop":
		return fmt.Sprint(syscall.Madvise(areas[0], syscall.MADV_DONTNEED))
	case "sum":
		return sumAreas(max(n, 1))
	case "protect":
		return strconv.Itoa(writableAfterProtect())
	case "churn":
		go churn()
	case "churned":
		return fmt.Sprint(churned.Load(), damaged.Load())
	case "free":
		var info syscall.Sysinfo_t
		_ = syscall.Sysinfo(&info)
		return fmt.Sprint(info.Freeram >> 20)
	}
	return "ok"
}

func mapAreas(size int) {
	file := must(os.Open("/guest"))
	areas = [][]byte{
		anonymous(size, syscall.MAP_PRIVATE),
		must(syscall.Mmap(int(file.Fd()), 0, 1<<20, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_PRIVATE)),
		anonymous(1<<20, syscall.MAP_SHARED),
	}
	for i := 0; i < size; i += 512 {
		*(*int)(unsafe.Pointer(&areas[0][i])) = i + 1
	}
}

//go:nosplit
func forkSleeper() uintptr {
	pid, _, _ := syscall.RawSyscall6(syscall.SYS_CLONE, uintptr(syscall.SIGCHLD), 0, 0, 0, 0, 0)
	if pid == 0 {
		for fd := range uintptr(64) {
			syscall.RawSyscall(syscall.SYS_CLOSE, fd, 0, 0)
		}
		for {
			syscall.RawSyscall6(syscall.SYS_PPOLL, 0, 0, 0, 0, 0, 0)
		}
	}
	return pid
}

func changeAreas(r *rand.Rand) {
	file := must(os.Open("/guest"))
	defer file.Close()
	for range 6 {
		area := areas[max(0, r.IntN(6)-3)]
		part := area[r.IntN(len(area)/page-64)*page:][:(1+r.IntN(64))*page]
		switch r.IntN(6) {
		case 0:
			clear(part)
		case 1:
			_ = syscall.Madvise(part, syscall.MADV_DONTNEED)
		case 2:
			must(file.ReadAt(part[7:], 0))
		case 3: // away and back
			const mayMove, fixed = 1, 2
			part = areas[0][r.IntN(len(areas[0])/page)*page:][:page]
			away := address(anonymous(page, syscall.MAP_PRIVATE))
			syscall.RawSyscall6(syscall.SYS_MREMAP, address(part), page, page, mayMove|fixed, away, 0)
			syscall.RawSyscall6(syscall.SYS_MREMAP, away, page, page, mayMove|fixed, address(part), 0)
		default:
			part[r.IntN(len(part))]++
		}
	}
}

// sumAreas returns the checksums of every nth page.
func sumAreas(nth int) string {
	sums := make([]uint32, len(areas)+1)
	for i, area := range areas {
		for at := 0; at < len(area); at += nth * page {
			sums[i] = crc32.Update(sums[i], crc32.IEEETable, area[at:at+page])
		}
	}
	if sibling != 0 {
		memory, buf := must(os.Open(fmt.Sprintf("/proc/%d/mem", sibling))), make([]byte, 64<<10)
		defer memory.Close()
		for at := 0; at < len(areas[0]); at += len(buf) {
			must(memory.ReadAt(buf, int64(address(areas[0][at:]))))
			sums[len(areas)] = crc32.Update(sums[len(areas)], crc32.IEEETable, buf)
		}
	}
	return fmt.Sprintf("%x", sums)
}

// writableAfterProtect makes pages read-only while another thread writes to their neighbors, and counts those that stay writable.
func writableAfterProtect() (writable int) {
	zero := must(os.Open("/dev/zero"))
	defer zero.Close()
	for at := 0; at < len(areas[0]); at += 2 << 20 {
		guarded, written := areas[0][at+page:][:page], make(chan struct{})
		go func() { areas[0][at+2*page]++; close(written) }()
		_ = syscall.Mprotect(guarded, syscall.PROT_READ)
		<-written
		if _, err := zero.Read(guarded); err == nil {
			writable++
		}
	}
	return writable
}

// churn writes to memory and starts processes for ever, and notices a lost write.
func churn() {
	b := anonymous(4<<20, syscall.MAP_PRIVATE)
	for round := byte(0); ; round++ {
		for i := 0; i < len(b); i += page {
			if b[i] != round {
				damaged.Store(true)
			}
			b[i]++
		}
		if exec.Command("/guest", "exit", "0").Run() != nil {
			damaged.Store(true)
		}
		churned.Add(1)
	}
}
