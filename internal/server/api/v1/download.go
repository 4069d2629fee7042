package v1

import (
	"io"
	"mime"
	"net/http"
)

// sendDownload sends what write produces as an attachment. A failure aborts the response, so that a partial file is not mistaken for a
// complete one.
func sendDownload(w http.ResponseWriter, r *http.Request, name string, write func() error) error {
	h := w.Header()
	h.Set("Content-Type", "application/octet-stream")
	h.Set("Content-Disposition", mime.FormatMediaType("attachment", map[string]string{"filename": name}))
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-store")
	w.WriteHeader(http.StatusOK)
	_ = http.NewResponseController(w).Flush() // the first byte can take minutes
	if r.Method != http.MethodHead && write() != nil {
		panic(http.ErrAbortHandler)
	}
	return nil
}

func sendFile(w http.ResponseWriter, r *http.Request, name string, content io.Reader) error {
	return sendDownload(w, r, name, func() error {
		_, err := io.Copy(w, content)
		return err
	})
}
