package v1

import (
	"io"
	"mime"
	"net/http"
)

// sendDownload sends what write produces as an attachment. A failure aborts the response, so that a partial file is not mistaken for a
// complete one.
func sendDownload(w http.ResponseWriter, r *http.Request, name string, write func() error) error {
	setAttachment(w, name)
	w.WriteHeader(http.StatusOK)
	_ = http.NewResponseController(w).Flush() // the first byte can take minutes
	if r.Method != http.MethodHead && write() != nil {
		panic(http.ErrAbortHandler)
	}
	return nil
}

// sendLazyDownload is sendDownload, but delays the headers until the first write. An earlier failure becomes an error response.
func sendLazyDownload(w http.ResponseWriter, r *http.Request, name string, write func(io.Writer) error) error {
	if r.Method == http.MethodHead {
		return sendFile(w, r, name, http.NoBody)
	}
	to := &lazyAttachment{w: w, name: name}
	err := write(to)
	if err != nil && to.started {
		panic(http.ErrAbortHandler)
	}
	return err
}

type lazyAttachment struct {
	w       http.ResponseWriter
	name    string
	started bool
}

func (a *lazyAttachment) Write(p []byte) (int, error) {
	if !a.started {
		a.started = true
		setAttachment(a.w, a.name)
		a.w.WriteHeader(http.StatusOK)
	}
	return a.w.Write(p)
}

func setAttachment(w http.ResponseWriter, name string) {
	h := w.Header()
	h.Set("Content-Type", "application/octet-stream")
	h.Set("Content-Disposition", mime.FormatMediaType("attachment", map[string]string{"filename": name}))
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-store")
}

func sendFile(w http.ResponseWriter, r *http.Request, name string, content io.Reader) error {
	return sendDownload(w, r, name, func() error {
		_, err := io.Copy(w, content)
		return err
	})
}
