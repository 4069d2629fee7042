package v1

import (
	"encoding/csv"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/lib/textfile"
)

// maxMetadataColumns limits the metadata keys with a column of their own. The others are in the last column, as JSON.
const maxMetadataColumns = 50

// csvCell is a cell of a record's row, with the name of its column.
type csvCell struct {
	column string
	value  any
}

func recordCells(r *client.SandboxRecord) []csvCell {
	kinds := each(r.Disturbances, func(d client.Disturbance) string { return d.Kind })
	messages := each(r.Disturbances, func(d client.Disturbance) string { return d.Message })
	return []csvCell{
		{"id", r.ID},
		{"disturbed", strings.Join(kinds, " ")},
		{"disturbances", strings.Join(messages, "; ")},
		{"incomplete", r.Incomplete},
		{"project", r.Project},
		{"template", r.Template},
		{"engine", r.Engine},
		{"node_id", r.NodeID},
		{"milli_cpu", r.Resources.MilliCPU},
		{"memory_bytes", r.Resources.MemoryBytes},
		{"disk_bytes", r.Resources.DiskBytes},
		{"state", r.State},
		{"started_at", r.StartedAt},
		{"ended_at", r.EndedAt},
		{"end", r.End},
		{"reason", r.Reason},
		{"create_wait_seconds", r.CreateWaitSeconds},
		{"cpu_seconds", r.CPUSeconds},
		{"cpu_waited_seconds", r.CPUWaitedSeconds},
		{"cpu_throttled_seconds", r.CPUThrottledSeconds},
		{"peak_memory_bytes", r.PeakMemoryBytes},
		{"peak_disk_bytes", r.PeakDiskBytes},
		{"oom_kills", r.OOMKills},
		{"freezes", r.Freezes},
		{"frozen_seconds", r.FrozenSeconds},
		{"moves", r.Moves},
		{"recoveries", r.Recoveries},
		{"denied_connections", r.DeniedConnections},
		{"guest_commands", r.Commands.Total},
		{"guest_commands_failed", r.Commands.Failed},
		{"guest_commands_timed_out", r.Commands.TimedOut},
		{"guest_commands_partial", r.Commands.Partial},
		{"gpus", r.Resources.GPUs},
	}
}

func (c csvCell) text() string {
	switch v := c.value.(type) {
	case string:
		return textfile.EscapeCSVCell(v)
	case float64:
		return strconv.FormatFloat(v, 'f', -1, 64)
	case time.Time:
		if v.IsZero() {
			return ""
		}
		return v.UTC().Format("2006-01-02T15:04:05.000Z")
	}
	return fmt.Sprint(c.value)
}

// recordRow returns a record's cells, with those of the metadata keys.
func recordRow(r *client.SandboxRecord, keys []string) []csvCell {
	cells, rest := recordCells(r), maps.Clone(r.Metadata)
	for _, key := range keys {
		cells = append(cells, csvCell{"metadata." + key, rest[key]})
		delete(rest, key)
	}
	var other []byte
	if len(rest) > 0 {
		other, _ = json.Marshal(rest) // strings are always encodable
	}
	return append(cells, csvCell{"other_metadata", string(other)})
}

// csv reads the records twice, because the first row names their metadata keys.
func (h *reportHandler) csv(w http.ResponseWriter, r *http.Request) error {
	all, _, err := h.matching(r, false)
	if err != nil {
		return err
	}
	counts := map[string]int{}
	for record, err := range all {
		if err != nil {
			return err
		}
		for key := range record.Metadata {
			if _, known := counts[key]; known || len(counts) < 100*maxMetadataColumns {
				counts[key]++
			}
		}
	}
	keys := slices.Sorted(maps.Keys(counts))
	slices.SortStableFunc(keys, func(x, y string) int { return counts[y] - counts[x] })
	keys = keys[:min(len(keys), maxMetadataColumns)]
	w.Header().Set("Content-Type", "text/csv; charset=utf-8")
	w.Header().Set("Content-Disposition", `attachment; filename="records.csv"`)
	out := csv.NewWriter(w)
	err = out.Write(each(recordRow(&client.SandboxRecord{}, keys), func(c csvCell) string { return textfile.EscapeCSVCell(c.column) }))
	for record, readErr := range all {
		if err = readErr; err == nil {
			err = out.Write(each(recordRow(new(recordToWire(record)), keys), csvCell.text))
		}
		if err != nil {
			break
		}
	}
	if out.Flush(); err != nil {
		panic(http.ErrAbortHandler) // the client must not take the rows so far for all
	}
	return nil
}
