package recipe

import (
	"cmp"
	"fmt"
	"net/url"
	"path"
	"regexp"
	"strings"

	"github.com/moby/buildkit/frontend/dockerfile/instructions"
)

var checksumForm = regexp.MustCompile(`^sha256:[0-9a-f]{64}$`)

// download adds the step for ADD of a URL. The sandbox fetches it, so the build's outbound rules apply.
func (d *reader) download(c *instructions.AddCommand, source string, line int) error {
	u, err := url.Parse(source)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || strings.HasSuffix(u.Path, ".git") {
		return lineError(line, "ADD %s: only files can be added by HTTP and HTTPS; use RUN with curl or git instead", source)
	}
	octal, symbolic, modeErr := d.permissions(c.Chmod, line)
	dest, _, destErr := d.word(c.DestPath, line)
	owner, _, ownerErr := d.word(c.Chown, line)
	checksum, sumErr := d.plain(c.Checksum, line)
	if err := cmp.Or(modeErr, destErr, ownerErr, sumErr); err != nil {
		return err
	}
	inQuotes := strings.NewReplacer(`"`, `\"`, "`", "\\`").Replace // word has escaped the rest
	script := []string{
		UseSystemPath + `set -e; file=$(mktemp); curl -fsSL --retry 2 -o "$file" ` + Quote(source),
		`dest="` + inQuotes(dest) + `"`,
	}
	if checksum != "" {
		if !checksumForm.MatchString(checksum) {
			return lineError(line, "--checksum=%s: expected sha256: and 64 hex digits", checksum)
		}
		script = append(script, `sum=$(sha256sum <"$file"); sum=sha256:${sum%% *}`,
			`[ "$sum" = `+checksum+` ] || { echo "the download has the checksum $sum" >&2; exit 1; }`)
	}
	if valueOr(c.Unpack, false) {
		if owner+octal+symbolic != "" {
			return lineError(line, "ADD --unpack of a URL does not support --chown and --chmod; change the files with RUN")
		}
		script = append(script, `mkdir -p "$dest"; tar -xf "$file" -C "$dest"; rm "$file"`)
	} else {
		_, name := path.Split(u.Path)
		script = append(script,
			fmt.Sprintf(`if %t || [ -d "$dest" ]; then dest="$dest"/%s; fi`, isDir(dest), Quote(cmp.Or(name, "download"))),
			fmt.Sprintf(`chown "%s" "$file"; chmod %s "$file"`, inQuotes(cmp.Or(owner, "0")), Quote(cmp.Or(octal, symbolic, "600"))),
			`mkdir -p "$(dirname "$dest")"; mv "$file" "$dest"`)
	}
	d.step(line, Run, strings.Join(script, "\n"), "root")
	return nil
}
