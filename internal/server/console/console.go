// Package console serves the web console's static files, which `make build` builds from web/ and embeds in the binary.
//
// The console gets its data from the API like any other client. A binary built without the files serves a page that explains how to get
// them.
package console

import (
	"bytes"
	"compress/gzip"
	"crypto/rand"
	"embed"
	"errors"
	"io"
	"io/fs"
	"mime"
	"net/http"
	"path"
	"strings"
)

// dist holds the gzipped files in pages/, if they were built.
//
//go:embed all:dist
var dist embed.FS

// missingPage is served by a binary that was built without the console.
//
//go:embed missing.html
var missingPage []byte

// Root is the URL path of the console.
const Root = "/console/"

// policy is the Content-Security-Policy, which allows only the console's own origin. Injected styles need the per-response nonce.
const policy = "default-src 'none'; script-src 'self'; style-src 'self' 'nonce-NONCE'; style-src-attr 'unsafe-inline'; " +
	"img-src 'self' data: blob:; font-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"

// nonceMark is the placeholder for the nonce in the page and in the policy.
const nonceMark = "NONCE"

// Font returns the path of the console's font below Root, for other pages in the same style. It is empty if the console was not built.
func Font() string {
	found, err := fs.Glob(dist, "dist/pages/assets/geist-latin-*.woff2.gz")
	if err != nil || len(found) == 0 {
		return ""
	}
	return strings.TrimSuffix(strings.TrimPrefix(found[0], "dist/pages/"), ".gz")
}

// Embedded reports whether this binary has the console's pages.
func Embedded() bool {
	_, err := fs.Stat(dist, "dist/pages/index.html.gz")
	return err == nil
}

// Handler serves everything below Root.
func Handler() http.Handler {
	pages, err := fs.Sub(dist, "dist/pages")
	if err != nil {
		panic(err) // the name is valid
	}
	return handler(pages)
}

func handler(pages fs.FS) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Referrer-Policy", "no-referrer")
		name := strings.TrimPrefix(path.Clean("/"+strings.TrimPrefix(r.URL.Path, Root)), "/")
		file, err := fs.ReadFile(pages, name+".gz")
		switch {
		case err == nil && name != "index.html":
			serveFile(w, r, name, file)
		case strings.HasPrefix(name, "assets/"): // an asset of another version; the page reloads itself
			http.NotFound(w, r)
		default: // the page routes all other paths itself
			servePage(w, r, pages)
		}
	})
}

// serveFile sends a gzipped file as it is, or decompressed if the client does not accept gzip.
func serveFile(w http.ResponseWriter, r *http.Request, name string, file []byte) {
	h := w.Header()
	h.Set("Cache-Control", "no-cache")
	if strings.HasPrefix(name, "assets/") { // their names contain a content hash
		h.Set("Cache-Control", "public, max-age=31536000, immutable")
	}
	h.Set("Content-Type", typeOf(name))
	h.Set("Vary", "Accept-Encoding")
	if !strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		text, err := unpack(file)
		if err != nil {
			http.Error(w, "an embedded console file is corrupt; rebuild the binary", http.StatusInternalServerError)
			return
		}
		_, _ = w.Write(text) //nolint:gosec // an embedded file; a failed write means that the client is gone
		return
	}
	h.Set("Content-Encoding", "gzip")
	_, _ = w.Write(file) //nolint:gosec // as above
}

// servePage sends the HTML page of the single-page application.
func servePage(w http.ResponseWriter, _ *http.Request, pages fs.FS) {
	h, nonce := w.Header(), rand.Text()
	text, status := missingPage, http.StatusNotFound
	if file, err := fs.ReadFile(pages, "index.html.gz"); err == nil {
		if text, err = unpack(file); err != nil {
			http.Error(w, "an embedded console file is corrupt; rebuild the binary", http.StatusInternalServerError)
			return
		}
		status = http.StatusOK
	}
	h.Set("Content-Security-Policy", strings.ReplaceAll(policy, nonceMark, nonce))
	h.Set("Cache-Control", "no-store")
	h.Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(status)
	_, _ = w.Write(bytes.ReplaceAll(text, []byte(nonceMark), []byte(nonce)))
}

func unpack(file []byte) ([]byte, error) {
	r, err := gzip.NewReader(bytes.NewReader(file))
	if err != nil {
		return nil, err
	}
	text, err := io.ReadAll(r)
	return text, errors.Join(err, r.Close())
}

// typeOf returns a file's MIME type. The console's own types are hard-coded, because the MIME tables of hosts differ.
func typeOf(name string) string {
	switch ext := path.Ext(name); ext {
	case ".js":
		return "text/javascript; charset=utf-8"
	case ".css":
		return "text/css; charset=utf-8"
	case ".woff2":
		return "font/woff2"
	case ".svg":
		return "image/svg+xml"
	default:
		if t := mime.TypeByExtension(ext); t != "" {
			return t
		}
		return "application/octet-stream"
	}
}
