package command

import (
	"cmp"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// Login is the session that `cloister login` stores for later commands.
type Login struct {
	APIURL    string    `json:"api_url"`
	Token     string    `json:"token"`
	User      string    `json:"user"`
	ExpiresAt time.Time `json:"expires_at"`
}

// LoginFile is the path of the login file, which only its owner can read. It is empty if there is no home directory.
type LoginFile string

func loginFileOf(environ []string) LoginFile {
	value := func(name string) string {
		found := ""
		for _, kv := range environ {
			if v, ok := strings.CutPrefix(kv, name+"="); ok {
				found = v
			}
		}
		return found
	}
	switch config, home := cmp.Or(value("XDG_CONFIG_HOME"), value("APPDATA")), value("HOME"); {
	case filepath.IsAbs(config):
		return LoginFile(filepath.Join(config, "cloister", "login.json"))
	case filepath.IsAbs(home):
		return LoginFile(filepath.Join(home, ".config", "cloister", "login.json"))
	}
	return ""
}

// Load returns the stored login. An unreadable file is treated as no login.
func (l LoginFile) Load() (Login, bool) {
	var out Login
	if l == "" {
		return out, false
	}
	text, err := os.ReadFile(string(l))
	if err != nil || json.Unmarshal(text, &out) != nil {
		return Login{}, false
	}
	return out, out.Token != ""
}

// Save stores a login.
func (l LoginFile) Save(v Login) error {
	if l == "" {
		return errors.New("HOME is not set")
	}
	text, err := json.Marshal(v)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(string(l)), 0o700); err != nil {
		return err
	}
	return durable.Write(string(l), text, 0o600)
}

// Remove deletes the stored login, if any.
func (l LoginFile) Remove() error {
	if err := os.Remove(string(l)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
