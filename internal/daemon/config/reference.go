package config

import (
	"fmt"
	"reflect"
	"strings"

	"github.com/spf13/pflag"
)

// Reference returns the content of docs/reference/config.md.
func Reference() string {
	set := pflag.NewFlagSet("settings", pflag.ContinueOnError)
	Default().register(set)
	var b strings.Builder
	b.WriteString("# Settings\n\nThis page is generated from `internal/daemon/config`. To update it, run `go test ./internal/daemon/config -update`.\n\n" +
		"Each setting is available as a flag of `cloister up` (`--data-dir`), an environment variable (`CLOISTER_DATA_DIR`) and a YAML key (`data-dir`).\n" +
		"Specify the YAML file with `--config` or `CLOISTER_CONFIG`. Flags override environment variables, which override the file.\n\n" +
		"Write sizes as `512MiB` or `10GiB`, durations as `90s`, `30m`, `24h` or `7d`, and lists as `a,b` or as YAML lists.\n" +
		"To read a secret from a file, append `-file` to the name of its setting, as in `s3-secret-key-file`.\n")
	for field := range fields() {
		if group := field.Get("group"); group != "" {
			fmt.Fprintf(&b, "\n## %s\n\n| Setting | Default | Description |\n|---|---|---|\n", group)
		}
		def := strings.Join(values(set.Lookup(field.Get("name"))), ",")
		if def != "" {
			def = "`" + def + "`"
		}
		fmt.Fprintf(&b, "| `%s` | %s | %s |\n", field.Get("name"), def, strings.ReplaceAll(field.Get("help"), "|", `\|`))
	}
	return b.String()
}

// fields yields the tags of Config's fields in order.
func fields() func(yield func(reflect.StructTag) bool) {
	return func(yield func(reflect.StructTag) bool) {
		for f := range reflect.TypeFor[Config]().Fields() {
			if f.IsExported() && !yield(f.Tag) {
				return
			}
		}
	}
}
