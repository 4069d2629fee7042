// Probe runs in a sandbox. It holds files, locks and connections, and reports their state over HTTP.
package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"
)

var (
	locked     *os.File
	connection atomic.Value // "open" or "closed"
	gate       = make(chan struct{})
	waiting    atomic.Int64
	memory     []byte
)

func main() {
	if len(os.Args) > 1 { // in a build step
		for _, url := range os.Args[1:] {
			fmt.Println(fetch(url))
		}
		return
	}
	connection.Store("closed")
	for name, f := range map[string]func(arg string) (any, error){
		"ok":         func(string) (any, error) { return "ok", nil },
		"create":     createFiles,
		"count":      countFiles,
		"write":      func(path string) (any, error) { return "", os.WriteFile(path, []byte("kept"), 0o644) },
		"read":       func(path string) (any, error) { text, err := os.ReadFile(path); return string(text), err },
		"fill":       func(text string) (any, error) { memory = bytes.Repeat([]byte(text), 4<<20); return "", nil },
		"filled":     func(text string) (any, error) { return bytes.Count(memory, []byte(text)) == 4<<20, nil },
		"lock":       lock,
		"connect":    connect,
		"fetch":      fetch,
		"connection": func(string) (any, error) { return connection.Load(), nil },
		"resolve":    func(host string) (any, error) { return net.LookupHost(host + ".") },
		"wait":       func(string) (any, error) { waiting.Add(1); <-gate; return "released", nil },
		"waiting":    func(string) (any, error) { return waiting.Load(), nil },
		"release":    func(string) (any, error) { close(gate); return "", nil },
	} {
		http.HandleFunc("/"+name, func(w http.ResponseWriter, r *http.Request) {
			if result, err := f(r.FormValue("arg")); err != nil {
				http.Error(w, err.Error(), http.StatusConflict)
			} else {
				fmt.Fprint(w, result)
			}
		})
	}
	log.Fatal(http.ListenAndServe(":8000", nil))
}

// createFiles creates empty files below /var/many, a thousand in each directory.
func createFiles(count string) (any, error) {
	n, err := strconv.Atoi(count)
	for i := 0; i < n && err == nil; i++ {
		dir := filepath.Join("/var/many", strconv.Itoa(i/1000))
		if i%1000 == 0 {
			err = os.MkdirAll(dir, 0o755)
		}
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, strconv.Itoa(i)), nil, 0o644))
	}
	return "", err
}

func countFiles(root string) (any, error) {
	n := 0
	err := filepath.WalkDir(root, func(_ string, d os.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			n++
		}
		return err
	})
	return n, err
}

// lock takes an exclusive lock and keeps it. It reports "busy" if another process has it.
func lock(path string) (any, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o666)
	if err != nil {
		return nil, err
	}
	if err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); errors.Is(err, syscall.EWOULDBLOCK) {
		return "busy", f.Close()
	}
	locked = f
	return "locked", err
}

// connect opens a connection that only waits: it sends neither data nor keep-alives.
func connect(address string) (any, error) {
	c, err := (&net.Dialer{Timeout: 30 * time.Second, KeepAlive: -1}).Dial("tcp4", address)
	if err != nil {
		return nil, err
	}
	connection.Store("open")
	go func() {
		_, _ = io.Copy(io.Discard, c)
		connection.Store("closed")
	}()
	return "open", nil
}

// fetch returns the body of a URL, or "failed". A lookup or connection that hangs does not count as failed.
func fetch(url string) (any, error) {
	client := http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Get(url)
	if timeout, ok := err.(net.Error); ok && timeout.Timeout() {
		return nil, err
	}
	if err != nil {
		return "failed", nil
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	return string(body), err
}
