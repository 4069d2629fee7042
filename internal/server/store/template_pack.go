package store

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// maxPlainBuilds is the number of builds above which a template compresses them.
const maxPlainBuilds = 256

// storedTemplate encodes a template for the store. Builds repeat their variables and CPU features, so they compress well.
type storedTemplate struct{ types.Template }

type templateJSON struct {
	types.Template
	// Packed is packedBuilds, as JSON in gzip format.
	Packed []byte `json:"packed,omitempty"`
}

type packedBuilds struct {
	Newest  []types.Build `json:"newest,omitempty"`
	Retired []types.Build `json:"retired,omitempty"`
}

// MarshalJSON implements json.Marshaler.
func (t storedTemplate) MarshalJSON() ([]byte, error) {
	out, pack := templateJSON{Template: t.Template}, packedBuilds{Retired: t.Retired}
	if len(t.Builds) > maxPlainBuilds {
		pack.Newest, out.Builds = t.Builds, nil
	}
	if len(pack.Newest)+len(pack.Retired) > 0 {
		var packed bytes.Buffer
		w := gzip.NewWriter(&packed)
		if err := errors.Join(json.NewEncoder(w).Encode(pack), w.Close()); err != nil {
			return nil, err
		}
		out.Packed, out.Retired = packed.Bytes(), nil
	}
	return json.Marshal(out)
}

// UnmarshalJSON implements json.Unmarshaler.
func (t *storedTemplate) UnmarshalJSON(text []byte) error {
	var in templateJSON
	err := json.Unmarshal(text, &in)
	if t.Template = in.Template; err != nil || len(in.Packed) == 0 {
		return err
	}
	var pack packedBuilds
	r, err := gzip.NewReader(bytes.NewReader(in.Packed))
	if err == nil {
		err = json.NewDecoder(r).Decode(&pack)
	}
	t.Builds, t.Retired = slices.Concat(pack.Newest, t.Builds), pack.Retired
	return err
}
