package audit

import (
	"net/http"
	"strconv"
	"testing"
	"time"
)

// For an hour, one caller sends many times what the log can store.
func TestFloodRetainsOtherEntries(t *testing.T) {
	const requests = 20_000
	for name, vary := range map[string]func(r *Record, i string){
		"successes":          func(*Record, string) {},
		"denials everywhere": func(r *Record, i string) { r.Status, r.Operation = http.StatusForbidden, "GET /"+i },
		"a user's many keys": func(r *Record, i string) { r.User, r.Key = "ada", i },
	} {
		cfg := config(t, t.TempDir(), &memoryHeads{})
		cfg.MaxBytes = 1 << 20
		l, err := Open(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		l.Add(Record{Time: start, Key: "other", Operation: "DELETE /v1/keys/{id}", Status: http.StatusOK})
		var r Record
		for i := range requests {
			r = Record{Time: start.Add(time.Hour / requests * time.Duration(i)), Key: "flood", Operation: "POST /v2/sandboxes", Status: http.StatusCreated}
			vary(&r, strconv.Itoa(i))
			l.Add(r)
		}
		r.Operation, r.On, r.Status = "DELETE /v1/volumes/{id}", "hidden", http.StatusOK
		l.Add(r)
		l.queue.summarize(time.Time{})
		if err := l.do(t.Context(), l.write, l.expire); err != nil {
			t.Fatal(err)
		}
		all, err := l.Query(t.Context(), Query{Limit: 1000})
		if err != nil {
			t.Fatal(err)
		}
		counted, visible := int64(0), false
		for _, e := range all {
			counted, visible = counted+max(1, e.Times), visible || e.On == "hidden"
		}
		if all[0].Key != "other" || counted != requests+2 || !visible {
			t.Errorf("%s: the log starts at line %d and counts %d requests; it has the deletion amid the flood: %t", name, all[0].Line, counted, visible)
		}
	}
}
