package interpreter

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
)

const (
	tokenHeader = "X-Access-Token"
	// Limits of request bodies. Requests for contexts have no token.
	maxCellBytes, maxContextBytes = 32 << 20, 8 << 10
)

type server struct {
	agentURL string
	agent    *http.Transport
	contexts *contexts
}

func newServer(agentURL, cwd string) *server {
	return &server{agentURL: agentURL, agent: &http.Transport{}, contexts: newContexts(cwd)}
}

// statusError is an error with an HTTP status other than 500.
type statusError struct {
	status int
	error
}

func (e *statusError) Unwrap() error { return e.error }

func errorf(status int, format string, args ...any) error {
	return &statusError{status, fmt.Errorf(format, args...)}
}

func (s *server) routes() http.Handler {
	mux := http.NewServeMux()
	for pattern, handle := range map[string]func(http.ResponseWriter, *http.Request) error{
		"GET /health":                 func(w http.ResponseWriter, _ *http.Request) error { return writeJSON(w, "OK") },
		"POST /execute":               s.execute,
		"GET /contexts":               func(w http.ResponseWriter, _ *http.Request) error { return writeJSON(w, s.contexts.list()) },
		"POST /contexts":              s.createContext,
		"POST /contexts/{id}/restart": func(_ http.ResponseWriter, r *http.Request) error { return s.contexts.restart(r.PathValue("id")) },
		"DELETE /contexts/{id}":       func(_ http.ResponseWriter, r *http.Request) error { return s.contexts.remove(r.PathValue("id")) },
	} {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			err := handle(w, r)
			if known, ok := errors.AsType[*statusError](err); ok {
				http.Error(w, err.Error(), known.status)
			} else if err != nil {
				http.Error(w, err.Error(), http.StatusInternalServerError)
			}
		})
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("Access-Control-Allow-Origin", "*")
		if r.URL.Path != "/execute" { // the client may be polling for a server of its own, which a new connection would reach
			h.Set("Connection", "close")
		}
		if r.Method == http.MethodOptions {
			h.Set("Access-Control-Allow-Methods", "GET, POST, DELETE")
			h.Set("Access-Control-Allow-Headers", "*")
			return
		}
		mux.ServeHTTP(w, r)
	})
}

func readJSON(w http.ResponseWriter, r *http.Request, limit int64, into any) error {
	text, err := io.ReadAll(http.MaxBytesReader(w, r.Body, limit))
	if err == nil {
		err = json.Unmarshal(text, into)
	}
	if err != nil {
		return errorf(http.StatusBadRequest, "expected a JSON object of at most %d bytes: %w", limit, err)
	}
	return nil
}

func writeJSON(w http.ResponseWriter, value any) error {
	w.Header().Set("Content-Type", "application/json")
	return json.NewEncoder(w).Encode(value)
}

func (s *server) createContext(w http.ResponseWriter, r *http.Request) error {
	var req contextInfo
	if err := readJSON(w, r, maxContextBytes, &req); err != nil {
		return err
	}
	c, err := s.contexts.create(req.Language, req.Cwd)
	if err != nil {
		return err
	}
	return writeJSON(w, c.contextInfo)
}

type executeRequest struct {
	Code      string            `json:"code"`
	ContextID string            `json:"context_id"`
	Language  string            `json:"language"`
	Env       map[string]string `json:"env_vars"`
}

func (s *server) execute(w http.ResponseWriter, r *http.Request) error {
	env, err := s.sandboxEnv(r.Context(), r.Header.Get(tokenHeader))
	if err != nil {
		return err
	}
	var req executeRequest
	if err := readJSON(w, r, maxCellBytes, &req); err != nil {
		return err
	}
	for name, value := range req.Env {
		if name == "" || strings.ContainsAny(name, "=\x00") || strings.ContainsRune(value, 0) {
			return errorf(http.StatusBadRequest, "variable %.80q: expected a name without '=', and no zero bytes", name)
		}
	}
	var c *codeContext
	switch {
	case req.ContextID == "":
		c, err = s.contexts.byLanguage(req.Language)
	case req.Language == "":
		c, err = s.contexts.byID(req.ContextID)
	default:
		err = errorf(http.StatusBadRequest, "specify either context_id or language, not both")
	}
	if err != nil {
		return err
	}
	out := startResponse(w, c.Language)
	defer out.end()
	c.run(r.Context(), &req, env, out)
	return nil
}
