package main

import (
	"bytes"
	"crypto/rand"
	"io"
	"os"
	"os/signal"
	"runtime"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// blockedWrite is a call that writes more than fits, until its other end is read.
type blockedWrite struct {
	name    string
	thread  int
	reader  *os.File
	written chan int
}

var (
	blockedWrites []*blockedWrite
	blockedData   []byte
)

// blockWrites starts one for each system call, and returns once all have written their first byte.
func blockWrites() error {
	data := make([]byte, 4<<20)
	_, _ = rand.Read(data)
	blockedData, blockedWrites = data, nil
	signal.Notify(make(chan os.Signal, 1), unix.SIGUSR1)
	parts := [][]byte{data[:10], nil, data[10 : 3<<20], data[3<<20:]}
	for _, name := range []string{"write", "writev", "sendto", "sendmsg"} {
		var fds [2]int
		err := unix.Pipe(fds[:])
		if strings.HasPrefix(name, "send") {
			fds, err = unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM, 0)
		}
		if err != nil {
			return err
		}
		w := &blockedWrite{name: name, reader: os.NewFile(uintptr(fds[0]), name), written: make(chan int, 1)}
		blockedWrites = append(blockedWrites, w)
		go func() {
			runtime.LockOSThread()
			// Go preempts with SIGURG. One that arrives late would end the call, as on Linux.
			_ = unix.PthreadSigmask(unix.SIG_BLOCK, &unix.Sigset_t{Val: [16]uint64{1 << (unix.SIGURG - 1)}}, nil)
			w.thread = unix.Gettid()
			defer unix.Close(fds[1])
			var n int
			switch name {
			case "write":
				n, _ = unix.Write(fds[1], data)
			case "writev":
				n, _ = unix.Writev(fds[1], parts)
			case "sendto":
				n = sendto(fds[1], data)
			default:
				n, _ = unix.SendmsgBuffers(fds[1], parts, nil, nil, 0)
			}
			w.written <- n
		}()
		if _, err := w.reader.Read(make([]byte, 1)); err != nil {
			return err
		}
	}
	return nil
}

func sendto(fd int, data []byte) int {
	n, _, _ := unix.Syscall6(unix.SYS_SENDTO, uintptr(fd), uintptr(unsafe.Pointer(&data[0])), uintptr(len(data)), unix.MSG_NOSIGNAL, 0, 0)
	return int(n)
}

// finishWrites reads what each call writes, and says whether that was all or a part. With interrupt, each first gets a signal.
func finishWrites(interrupt bool) string {
	var out []string
	for _, w := range blockedWrites {
		if interrupt {
			_ = unix.Tgkill(os.Getpid(), w.thread, unix.SIGUSR1)
			w.written <- <-w.written
		}
		got, _ := io.ReadAll(w.reader)
		switch n := <-w.written; {
		case n != 1+len(got) || !bytes.Equal(got, blockedData[1:n]):
			out = append(out, w.name+":wrong")
		case n < len(blockedData):
			out = append(out, w.name+":part")
		default:
			out = append(out, w.name+":all")
		}
	}
	return strings.Join(out, " ")
}
