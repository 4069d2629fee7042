// Workload runs in a sandbox that is migrated. It holds memory, an open file and a listening socket, and reports their contents over HTTP.
package main

import (
	"fmt"
	"hash/crc32"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"strconv"
	"sync/atomic"
	"time"
)

func main() {
	mib, err := strconv.Atoi(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	file, err := os.Create("/tmp/held")
	if err != nil {
		log.Fatal(err)
	}
	if _, err := file.WriteString("written before"); err != nil {
		log.Fatal(err)
	}
	if err := os.Remove("/tmp/held"); err != nil { // only the open descriptor remains
		log.Fatal(err)
	}
	heap := pattern(mib << 20)
	var asked atomic.Int64
	// GET /held returns a checksum of the memory, the file's contents and a request counter.
	http.HandleFunc("GET /held", func(w http.ResponseWriter, _ *http.Request) {
		text, err := io.ReadAll(io.NewSectionReader(file, 0, 1<<20))
		_, _ = fmt.Fprintf(w, "%x %q %v %d", crc32.ChecksumIEEE(heap), text, err, asked.Add(1))
	})
	http.HandleFunc("GET /addresses", addresses)
	http.HandleFunc("GET /ok", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "ok") })
	http.HandleFunc("POST /token", func(w http.ResponseWriter, r *http.Request) { _, _ = io.WriteString(w, r.Header.Get("X-Access-Token")) })
	http.HandleFunc("POST /echo", func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
		}
		_, _ = w.Write(body)
	})
	// GET /late responds after a delay. GET /open sends the response header and never finishes.
	http.HandleFunc("GET /late", func(w http.ResponseWriter, r *http.Request) {
		d, _ := time.ParseDuration(r.FormValue("after"))
		time.Sleep(d)
		_, _ = io.WriteString(w, "late")
	})
	http.HandleFunc("GET /open", func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	})
	// GET /ticks streams a counter, one number per line, until the client disconnects.
	http.HandleFunc("GET /ticks", func(w http.ResponseWriter, r *http.Request) {
		tick := time.NewTicker(50 * time.Millisecond)
		defer tick.Stop()
		for n := 1; r.Context().Err() == nil; n++ {
			_, _ = fmt.Fprintln(w, n)
			_ = http.NewResponseController(w).Flush()
			<-tick.C
		}
	})
	// GET /zeros sends 64 MiB.
	http.HandleFunc("GET /zeros", func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(make([]byte, 64<<20)) })
	// GET /listen serves the same routes at another address.
	http.HandleFunc("GET /listen", func(w http.ResponseWriter, r *http.Request) {
		l, err := net.Listen("tcp", r.FormValue("at"))
		if err != nil {
			http.Error(w, err.Error(), http.StatusConflict)
			return
		}
		go func() { _ = (&http.Server{ReadHeaderTimeout: time.Minute}).Serve(l) }()
	})
	go measure()
	l, err := net.Listen("tcp", ":8000")
	if err != nil {
		log.Fatal(err)
	}
	log.Fatal((&http.Server{ReadHeaderTimeout: time.Minute}).Serve(l))
}

// measure replies to each datagram with its length, padded to the same size.
func measure() {
	c, err := net.ListenPacket("udp", ":8000")
	for buf := make([]byte, 1<<16); err == nil; {
		var n int
		var from net.Addr
		if n, from, err = c.ReadFrom(buf); err == nil {
			_, _ = c.WriteTo(fmt.Appendf(nil, "%-*d", n, n), from)
		}
	}
}

// pattern returns n deterministic, incompressible bytes.
func pattern(n int) []byte {
	b := make([]byte, n)
	x := uint64(88172645463325252)
	for i := range b {
		x ^= x << 13
		x ^= x >> 7
		x ^= x << 17
		b[i] = byte(x)
	}
	return b
}
