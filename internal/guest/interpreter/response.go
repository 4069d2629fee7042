package interpreter

import (
	"encoding/json"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/guest/interpreter/kernel"
)

const (
	keepaliveInterval = 5 * time.Second
	// flushDelay lets a short cell respond in one packet, and joins the writes of one print.
	flushDelay = 20 * time.Millisecond
	maxJoined  = 1 << 20
	// maxSplit is the most text whose newlines are split off. Two messages per line would slow down a loop that prints.
	maxSplit = 1 << 10
)

// line is one message of a response.
type line map[string]any

// response streams the outputs of a cell as lines of JSON. It ignores write errors, because they also cancel the request.
type response struct {
	failed bool // the SDKs expect at most one error
	// splitNewlines makes each printed newline a message of its own, as E2B's Java kernel does.
	splitNewlines bool

	mu        sync.Mutex
	w         http.ResponseWriter // nil after the end
	timer     *time.Timer
	unflushed bool
	stream    string // of printed
	printed   []byte // not yet written
}

func startResponse(w http.ResponseWriter, language string) *response {
	w.Header().Set("Content-Type", "application/x-ndjson")
	r := &response{w: w, unflushed: true, splitNewlines: language == "java"}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.timer = time.AfterFunc(flushDelay, r.flush)
	return r
}

func (r *response) flush() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.w == nil {
		return
	}
	r.writePrinted()
	if !r.unflushed {
		_ = json.NewEncoder(r.w).Encode(line{"type": "keepalive"})
	}
	_ = http.NewResponseController(r.w).Flush()
	r.unflushed = false
	r.timer.Reset(keepaliveInterval)
}

func (r *response) write(l line) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.writePrinted()
	_ = json.NewEncoder(r.w).Encode(l)
	if !r.unflushed {
		r.unflushed = true
		r.timer.Reset(flushDelay)
	}
}

func (r *response) print(stream, text string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if stream != r.stream || len(r.printed) > maxJoined {
		r.writePrinted()
	}
	if len(r.printed) == 0 {
		r.timer.Reset(flushDelay)
	}
	r.stream, r.printed, r.unflushed = stream, append(r.printed, text...), true
}

// writePrinted requires mu.
func (r *response) writePrinted() {
	split := r.splitNewlines && len(r.printed) <= maxSplit
	for text := string(r.printed); text != ""; {
		end := len(text)
		if i := strings.IndexByte(text, '\n'); split && i >= 0 {
			end = max(i, 1)
		}
		_ = json.NewEncoder(r.w).Encode(line{"type": r.stream, "text": text[:end], "timestamp": time.Now().UnixNano()})
		text = text[end:]
	}
	r.printed = r.printed[:0]
}

func (r *response) end() {
	r.write(line{"type": "end_of_execution"})
	r.mu.Lock()
	defer r.mu.Unlock()
	r.timer.Stop()
	r.w = nil
}

func (r *response) fail(name, value, traceback string) {
	if !r.failed {
		r.write(line{"type": "error", "name": name, "value": value, "traceback": traceback})
	}
	r.failed = true
}

func (r *response) output(out kernel.Output) {
	switch out.Type {
	case kernel.Stream:
		r.print(out.Name, out.Text)
	case kernel.Error:
		colors := regexp.MustCompile("\x1b\\[[0-9;]*m") // not a global, which the agent would compile at its start
		r.fail(out.ErrorName, out.ErrorValue, colors.ReplaceAllString(strings.Join(out.Traceback, "\n"), ""))
	case kernel.Display, kernel.Result:
		r.write(result(out))
	}
}

func result(out kernel.Output) line {
	l, extra := line{"type": "result", "is_main_result": out.Type == kernel.Result}, line{}
	for mime, value := range out.Data {
		_, subtype, _ := strings.Cut(mime, "/")
		field, _, _ := strings.Cut(strings.TrimPrefix(subtype, "vnd.cloister."), "+")
		switch field {
		case "plain":
			l["text"] = unquote(text(value))
		case "png", "jpeg", "pdf":
			l[field] = strings.ReplaceAll(text(value), "\n", "")
		case "html", "markdown", "svg", "latex", "javascript", "json", "data", "chart":
			l[field] = value
		default:
			extra[mime], l["extra"] = value, extra
		}
	}
	return l
}

func text(value json.RawMessage) string {
	var s string
	if json.Unmarshal(value, &s) != nil {
		return string(value)
	}
	return s
}

// unquote removes one pair of enclosing quotes, as E2B does.
func unquote(s string) string {
	if n := len(s); n >= 2 && s[0] == s[n-1] && (s[0] == '\'' || s[0] == '"') {
		return s[1 : n-1]
	}
	return s
}
