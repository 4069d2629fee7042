package command

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// Output formats.
const (
	FormatTable = "table"
	FormatJSON  = "json"
	FormatYAML  = "yaml"
	// FormatCSV is accepted only by commands marked with WithCSV.
	FormatCSV = "csv"
)

var formats = []string{FormatTable, FormatJSON, FormatYAML} //nolint:gochecknoglobals // read-only

// Print writes v as JSON or YAML if --output selects that, and otherwise calls table.
func (a *App) Print(v any, table func(w io.Writer)) error {
	if a.Output != FormatTable {
		if r := reflect.ValueOf(v); r.Kind() == reflect.Slice && r.IsNil() {
			v = []struct{}{} // an empty list is [], never null
		}
		return a.Encode(v)
	}
	w := &tableWriter{out: a.Out}
	table(w)
	return w.Flush()
}

// Encode writes v as JSON, or as YAML with the same fields.
func (a *App) Encode(v any) error {
	if a.Output != FormatYAML {
		enc := json.NewEncoder(a.Out)
		enc.SetIndent("", "  ")
		return enc.Encode(v)
	}
	text, err := json.Marshal(v)
	if err != nil {
		return err
	}
	var doc yaml.Node
	if err := yaml.Unmarshal(text, &doc); err != nil { // JSON is valid YAML, and a Node preserves the field order
		return err
	}
	clearYAMLStyle(&doc)
	enc := yaml.NewEncoder(a.Out)
	enc.SetIndent(2)
	return errors.Join(enc.Encode(&doc), enc.Close())
}

// clearYAMLStyle removes JSON's flow style and quotes. The encoder adds quotes where they are needed.
func clearYAMLStyle(n *yaml.Node) {
	if n.Tag != "!!str" || isPlainString(n.Value) {
		n.Style = 0
	}
	for _, c := range n.Content {
		clearYAMLStyle(c)
	}
}

// isPlainString reports whether YAML 1.1 parsers read the unquoted text as a string. They read no as false and 1:30 as 90.
func isPlainString(text string) bool {
	lower := strings.ToLower(text)
	if slices.Contains([]string{"", "y", "n", "yes", "no", "on", "off"}, lower) {
		return false
	}
	return lower[0] == '/' || 'a' <= lower[0] && lower[0] <= 'z'
}

// Row writes one line of a table.
func Row(w io.Writer, cells ...string) {
	for i, c := range cells {
		cells[i] = clientconn.Printable(OneLine(c))
	}
	_, _ = fmt.Fprintln(w, strings.Join(cells, "\t")) // Flush reports write errors
}

// OneLine joins the lines of a text with spaces.
func OneLine(text string) string {
	var out []string
	for line := range strings.Lines(text) {
		if line = strings.TrimSpace(line); line != "" {
			out = append(out, line)
		}
	}
	if len(out) < 2 {
		return strings.TrimRight(text, "\r\n")
	}
	return strings.Join(out, " ")
}

// Size formats a byte count, as in 512MiB or 1.5GiB.
func Size(bytes int64) string {
	const unit = 1024
	if bytes < unit {
		return fmt.Sprintf("%dB", bytes)
	}
	value, suffix := float64(bytes), ""
	for _, suffix = range []string{"KiB", "MiB", "GiB", "TiB"} {
		if value /= unit; value < unit {
			break
		}
	}
	text := fmt.Sprintf("%.1f", value)
	return strings.TrimSuffix(text, ".0") + suffix
}

// SizeOrDash is Size, but returns "-" for 0.
func SizeOrDash(bytes int64) string {
	if bytes == 0 {
		return "-"
	}
	return Size(bytes)
}

// CPUs formats millicores as a number of CPUs.
func CPUs(milli int64) string {
	return strings.TrimSuffix(strings.TrimRight(fmt.Sprintf("%.3f", float64(milli)/1000), "0"), ".")
}

// Ago formats a past time, as in "5m03s ago", or returns "-" for the zero time. Clock skew never makes the result negative.
func Ago(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return Span(max(time.Since(t), 0)) + " ago"
}

// In formats a deadline, as in "in 5m03s", or "5m03s ago" once it has passed. It returns "never" for the zero time.
func In(t time.Time) string {
	if t.IsZero() {
		return "never"
	}
	if left := time.Until(t); left > 0 {
		return "in " + Span(left)
	}
	return Ago(t)
}

// Expiry formats an expiry time with its verb, as in "expires in 5m03s" or "expired 5m03s ago".
func Expiry(t time.Time) string {
	switch {
	case t.IsZero():
		return "never expires"
	case time.Until(t) > 0:
		return "expires " + In(t)
	}
	return "expired " + Ago(t)
}

// Span rounds a duration to its two leading units.
func Span(d time.Duration) string {
	switch {
	case d < time.Minute:
		return fmt.Sprintf("%ds", int(d.Seconds()))
	case d < time.Hour:
		return fmt.Sprintf("%dm%02ds", int(d.Minutes()), int(d.Seconds())%60)
	case d < 24*time.Hour:
		return fmt.Sprintf("%dh%02dm", int(d.Hours()), int(d.Minutes())%60)
	}
	return fmt.Sprintf("%dd%02dh", int(d.Hours())/24, int(d.Hours())%24)
}

// Pairs formats a map as sorted k=v pairs, or returns "-" if it is empty.
func Pairs(m map[string]string) string {
	if len(m) == 0 {
		return "-"
	}
	out := make([]string, 0, len(m))
	for _, k := range SortedKeys(m) {
		out = append(out, k+"="+m[k])
	}
	return strings.Join(out, ",")
}

// ParsePairs parses KEY=VALUE arguments.
func ParsePairs(what string, args []string) (map[string]string, error) {
	out := make(map[string]string, len(args))
	for _, arg := range args {
		k, v, ok := strings.Cut(arg, "=")
		if !ok || k == "" {
			return nil, &UsageError{fmt.Errorf("%s %q: expected KEY=VALUE", what, arg)}
		}
		out[k] = v
	}
	return out, nil
}

// ParseSize parses a size argument into bytes. Empty text is 0.
func ParseSize(what, text string) (int64, error) {
	if text == "" {
		return 0, nil
	}
	n, err := config.ParseSize(text)
	if err != nil {
		if what != "size" { // the error already starts with "size"
			err = fmt.Errorf("%s: %w", what, err)
		}
		return 0, &UsageError{err}
	}
	return int64(n), nil
}

// OrDash returns s, or "-" if it is empty.
func OrDash(s string) string {
	if s == "" {
		return "-"
	}
	return s
}

// SortedKeys returns the sorted keys of a map.
func SortedKeys(m map[string]string) []string { return slices.Sorted(maps.Keys(m)) }

// ShortID abbreviates a long ID for display.
func ShortID(id string) string { return id[:min(len(id), 8)] }

// ConsoleURL returns the URL of the web console for an API URL.
func ConsoleURL(api string) string { return strings.TrimSuffix(api, "/") + "/console/" }
