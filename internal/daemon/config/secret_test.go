package config_test

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/cloister-dev/cloister/internal/daemon/config"
)

func TestSecretsComeFromFiles(t *testing.T) {
	hush, other := write(t, "hush\n"), write(t, "other\n")
	settings := write(t, "registry-password-file: "+other+"\n")
	for name, tc := range map[string]struct {
		env, args []string
		want      string
	}{
		"flag":                        {args: []string{"--registry-password-file", hush}, want: "hush"},
		"saved by an editor":          {args: []string{"--registry-password-file", write(t, "\ufeffhush\r\n")}, want: "hush"},
		"saved by PowerShell":         {args: []string{"--registry-password-file", write(t, "\xff\xfeh\x00u\x00s\x00h\x00\r\x00\n\x00")}, want: "hush"},
		"environment":                 {env: []string{"CLOISTER_REGISTRY_PASSWORD_FILE=" + hush}, want: "hush"},
		"settings file":               {args: []string{"--config", settings}, want: "other"},
		"flag before environment":     {env: []string{"CLOISTER_REGISTRY_PASSWORD=x"}, args: []string{"--registry-password-file", hush}, want: "hush"},
		"env value overrides config":  {env: []string{"CLOISTER_REGISTRY_PASSWORD=x"}, args: []string{"--config", settings}, want: "x"},
		"empty flag clears the value": {args: []string{"--config", settings, "--registry-password="}, want: ""},
		"plain flag still works":      {args: []string{"--registry-password", "plain"}, want: "plain"},
	} {
		t.Run(name, func(t *testing.T) {
			c, err := load(t, tc.env, tc.args...)
			if err != nil || c.RegistryPassword != tc.want {
				t.Errorf("%+v, %v; want %q", c, err, tc.want)
			}
		})
	}
}

func TestInvalidSecretFiles(t *testing.T) {
	hush := write(t, "hush\n")
	for name, tc := range map[string]struct {
		args []string
		want string
	}{
		"both":      {[]string{"--registry-password", "a", "--registry-password-file", hush}, "set only one"},
		"missing":   {[]string{"--registry-password-file", hush + "x"}, "no such file"},
		"empty":     {[]string{"--registry-password-file", write(t, "\n")}, "is empty"},
		"two lines": {[]string{"--registry-password-file", write(t, "a\nb\n")}, "only line"},
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := load(t, nil, tc.args...); err == nil || !strings.Contains(err.Error(), tc.want) || !strings.Contains(err.Error(), "registry-password-file") {
				t.Errorf("%v, want %q", err, tc.want)
			}
		})
	}
}

// The example files are valid when uncommented, and contain the defaults.
func TestExamplesHaveTheDefaults(t *testing.T) {
	want, err := load(t, nil)
	if err != nil {
		t.Fatal(err)
	}
	settings := cmp.Options{cmpopts.IgnoreUnexported(config.Config{}), cmpopts.EquateEmpty()}
	got, err := load(t, nil, "--config", write(t, strings.Join(uncommented(config.Example()), "\n")))
	if diff := cmp.Diff(want, got, settings); err != nil || diff != "" {
		t.Errorf("%v; settings (-want +got):\n%s", err, diff)
	}
	got, err = load(t, uncommented(config.EnvironmentExample()))
	if diff := cmp.Diff(want, got, settings); err != nil || diff != "" {
		t.Errorf("%v; variables (-want +got):\n%s", err, diff)
	}
	if _, err := load(t, nil, "--config", write(t, config.Example())); err != nil {
		t.Errorf("load the unmodified example: %v", err)
	}
}

func uncommented(example string) []string {
	var out []string
	for line := range strings.Lines(example) {
		if setting, ok := strings.CutPrefix(strings.TrimSpace(line), "#"); ok && !strings.HasPrefix(setting, " ") {
			out = append(out, setting)
		}
	}
	return out
}
