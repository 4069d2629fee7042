// Workspace imitates an agent's project: 32,000 files and 512 MiB of memory. Each GET /change rewrites 5 MiB of both.
package main

import (
	"crypto/rand"
	"fmt"
	"log"
	"net/http"
	"os"
	"path/filepath"
	"time"
)

const (
	files, fileBytes = 32_000, 8 << 10
	changeBytes      = 5 << 20
)

func write(i int) {
	name := fmt.Sprintf("/var/project/%d/%d", i/100, i)
	text := make([]byte, fileBytes)
	_, _ = rand.Read(text)
	if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		log.Fatal(err)
	}
	if err := os.WriteFile(name, text, 0o600); err != nil {
		log.Fatal(err)
	}
}

func main() {
	heap := make([]byte, 512<<20)
	_, _ = rand.Read(heap)
	for i := range files {
		write(i)
	}
	round := 0
	http.HandleFunc("GET /ok", func(http.ResponseWriter, *http.Request) {})
	http.HandleFunc("GET /change", func(http.ResponseWriter, *http.Request) {
		_, _ = rand.Read(heap[round*changeBytes:][:changeBytes])
		for i := range changeBytes / fileBytes {
			write(round*changeBytes/fileBytes + i)
		}
		round++
	})
	log.Fatal((&http.Server{Addr: ":8000", ReadHeaderTimeout: time.Minute}).ListenAndServe())
}
