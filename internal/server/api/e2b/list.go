package e2b

import (
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
)

const (
	maxPage = 100
	// maxFilters limits the metadata filters of one request.
	maxFilters = 64
)

// list returns one page of sandboxes, newest first by default.
func (h *sandboxHandler) list(w http.ResponseWriter, r *http.Request) error {
	q, err := listQuery(r)
	if err != nil {
		return err
	}
	page, err := h.sandboxes.List(r.Context(), q)
	if err != nil {
		return err
	}
	if page.Next != "" {
		w.Header().Set("X-Next-Token", page.Next)
	}
	if slices.Contains(q.States, types.StateRunning) {
		w.Header().Set("X-Total-Running", strconv.Itoa(page.Running))
	}
	return httpio.JSON(w, http.StatusOK, h.listToWire(page.Sandboxes))
}

// listLegacy returns all running sandboxes without paging.
func (h *sandboxHandler) listLegacy(w http.ResponseWriter, r *http.Request) error {
	values, err := httpio.Query(r)
	if err != nil {
		return err
	}
	metadata, err := parseMetadata(values.Get("metadata"))
	if err != nil {
		return err
	}
	q := sandboxes.ListQuery{States: wireStates["running"], Metadata: metadata, Limit: cluster.MaxPage}
	var all []types.Sandbox
	for {
		page, err := h.sandboxes.List(r.Context(), q)
		if err != nil {
			return err
		}
		all = append(all, page.Sandboxes...)
		if q.Next = page.Next; q.Next == "" {
			return httpio.JSON(w, http.StatusOK, h.listToWire(all))
		}
	}
}

func (h *sandboxHandler) listToWire(boxes []types.Sandbox) []listedWire {
	out := make([]listedWire, 0, len(boxes))
	for _, b := range boxes {
		out = append(out, h.listedToWire(b))
	}
	return out
}

// wireStates maps E2B's two states to ours. It is the inverse of stateToWire.
//
//nolint:gochecknoglobals // a table, never written
var wireStates = map[string][]types.SandboxState{
	"running": {types.StateRunning, types.StateCreating, types.StatePausing, types.StateMigrating},
	"paused":  {types.StatePaused, types.StateResuming},
}

func listQuery(r *http.Request) (sandboxes.ListQuery, error) {
	values, err := httpio.Query(r)
	if err != nil {
		return sandboxes.ListQuery{}, err
	}
	q := sandboxes.ListQuery{Template: values.Get("template"), Next: values.Get("nextToken")}
	if q.States, err = parseStates(values["state"]); err != nil {
		return sandboxes.ListQuery{}, err
	}
	if q.Metadata, err = parseMetadata(values.Get("metadata")); err != nil {
		return sandboxes.ListQuery{}, err
	}
	limit, err := httpio.Int(values, "limit", 1, maxPage, maxPage)
	if err != nil {
		return sandboxes.ListQuery{}, err
	}
	q.Limit = int(limit)
	if q.StartedAfter, err = httpio.Time(values, "startedAfter"); err != nil {
		return sandboxes.ListQuery{}, err
	}
	switch order := values.Get("order"); order {
	case "", "desc":
	case "asc":
		q.OldestFirst = true
	default:
		return sandboxes.ListQuery{}, errdefs.Invalidf("order %.20q: must be asc or desc", order)
	}
	return q, nil
}

// parseStates parses comma-separated lists of states. No value means both states.
func parseStates(values []string) ([]types.SandboxState, error) {
	var out []types.SandboxState
	for name := range strings.SplitSeq(strings.Join(values, ","), ",") {
		if name == "" {
			continue
		}
		states, ok := wireStates[name]
		if !ok {
			return nil, errdefs.Invalidf("state %.20q: must be running, paused, or both separated by a comma", name)
		}
		out = append(out, states...)
	}
	if len(out) == 0 {
		out = append(slices.Clone(wireStates["running"]), wireStates["paused"]...)
	}
	return out, nil
}

// parseMetadata parses the metadata filter after the query was decoded. Clients escape three times: each key and value, the query string
// that joins them, and the outer query.
func parseMetadata(text string) (map[string]string, error) {
	if text == "" {
		return nil, nil
	}
	pairs, err := url.ParseQuery(text)
	if err != nil {
		return nil, badMetadata(text, err)
	}
	if len(pairs) > maxFilters {
		return nil, errdefs.Invalidf("metadata filter has %d keys: the limit is %d", len(pairs), maxFilters)
	}
	out := make(map[string]string, len(pairs))
	for k, values := range pairs {
		if len(values) != 1 {
			return nil, errdefs.Invalidf("metadata filter has the key %.40q %d times: each key may appear once", k, len(values))
		}
		key, err := url.PathUnescape(k)
		if err != nil {
			return nil, badMetadata(text, err)
		}
		if out[key], err = url.PathUnescape(values[0]); err != nil {
			return nil, badMetadata(text, err)
		}
	}
	return out, nil
}

func badMetadata(text string, err error) error {
	return errdefs.Invalidf("metadata filter %.80q: expected key=value&key=value with keys and values URL-encoded: %v", text, err)
}
