package chaos

import "slices"

// tell fails the test with the recorded violations and related diagnostics. It returns true if there were none.
func (r *Run) tell() bool {
	r.mu.Lock()
	found := r.found
	r.found = nil
	events := slices.Clone(r.events)
	r.mu.Unlock()
	for _, v := range found {
		r.tb.Errorf("round %d: %+v", r.round, v)
	}
	if len(found) == 0 {
		return true
	}
	for _, e := range events {
		if e.Round == r.round && (e.Fault != nil || e.What == "settled" || slices.ContainsFunc(found, func(v Violation) bool { return v.ID == e.ID && v.ID != "" })) {
			r.tb.Log(e)
		}
	}
	told := map[string]bool{}
	for _, v := range found {
		if v.ID != "" && !told[v.ID] && len(told) < 3 {
			told[v.ID] = true
			r.evidence(v.ID)
		}
	}
	return false
}

// evidence logs all records, processes and log lines of a sandbox.
func (r *Run) evidence(id string) {
	ctx := r.tb.Context()
	s, err := r.user.api.GetSandbox(ctx, id)
	r.tb.Logf("the server's record of %s: %+v, %v", id, s, err)
	all := sentries(r.nodes)
	for _, m := range r.nodes {
		records, err := readJournal(ctx, m, r.scratch)
		if err != nil {
			r.tb.Log(err)
		}
		for i := range records {
			if string(records[i].ID) == id {
				r.tb.Logf("%s has %+v", m.Name, records[i])
			}
		}
		if pids := all[m.Name][id]; len(pids) > 0 {
			r.tb.Logf("%s has processes %v", m.Name, pids)
		}
	}
	const most = 60
	for _, m := range r.hosts {
		for _, line := range m.LogLines(id, most) {
			r.tb.Logf("%s: %s", m.Name, line)
		}
	}
}

// WriteEvents writes the whole timeline, one JSON object per line.
func (r *Run) WriteEvents(write func(string) error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, e := range r.events {
		if err := write(e.String() + "\n"); err != nil {
			return err
		}
	}
	return nil
}
